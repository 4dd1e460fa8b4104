package block

import (
	"net/netip"
	"testing"
)

// An IPv6 client chooses the lower half of its address, which can be that of an IPv4-mapped address.
func TestPrefixKeyKeepsAddressFamily(t *testing.T) {
	for _, text := range []string{
		"0.0.0.0/0", "192.0.2.0/24", "192.0.2.7/32",
		"::/0", "::1/128", "::fffe:0:0/95", "2001:db8::ffff:0:0/96", "2001:db8::ffff:192.0.2.7/128",
	} {
		want := netip.MustParsePrefix(text)
		if got := newPrefixKey(want).prefix(); got != want {
			t.Errorf("the key of %s yields the prefix %s, want the same prefix", want, got)
		}
	}
}
