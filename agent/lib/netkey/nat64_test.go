package netkey

import (
	"net/netip"
	"testing"
)

// A NAT64 translator puts all IPv4 clients into one /64, so such an address is its own key. Any other IPv6 address
// shares the key of its /64. In these addresses, c633:6407 is 198.51.100.7.
func TestTranslatedAddressesHaveTheirOwnKeys(t *testing.T) {
	for text, want := range map[string]struct{ keyAddr, untranslated string }{
		"64:ff9b::c633:6407":        {"64:ff9b::c633:6407", "198.51.100.7"},
		"64:ff9b:1::c633:6407":      {"64:ff9b:1::c633:6407", "198.51.100.7"},
		"64:ff9b:1:fffe::c633:6407": {"64:ff9b:1:fffe::c633:6407", "198.51.100.7"},
		"64:ff9b::":                 {"64:ff9b::", "64:ff9b::"},
		"64:ff9b:1:0:c6:3364:700:0": {"64:ff9b:1::", "64:ff9b:1:0:c6:3364:700:0"}, // a translator with a /64
		"2001:db8::c633:6407":       {"2001:db8::", "2001:db8::c633:6407"},
		"::ffff:198.51.100.7":       {"198.51.100.7", "198.51.100.7"},
	} {
		addr := netip.MustParseAddr(text)
		if got := Addr(Of(addr)); got.String() != want.keyAddr {
			t.Errorf("Addr(Of(%s)) = %s, want %s", addr, got, want.keyAddr)
		}
		if got := Untranslate(addr); got.String() != want.untranslated {
			t.Errorf("Untranslate(%s) = %s, want %s", addr, got, want.untranslated)
		}
	}
}
