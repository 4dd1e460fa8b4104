package block

import (
	"net/netip"
	"testing"
)

func TestSourceOfGroupsIPv6ByPrefix(t *testing.T) {
	for a, want := range map[string]string{
		"192.0.2.7":           "192.0.2.7/32",
		"::ffff:192.0.2.7":    "192.0.2.7/32",
		"2001:db8:1:2:3:4::5": "2001:db8:1:2::/64",
		"fe80::1%eth0":        "fe80::/64",
	} {
		if got := SourceOf(netip.MustParseAddr(a), SourceBits6); got.String() != want {
			t.Errorf("%s counts as %s, want %s", a, got, want)
		}
	}
	if got := SourceOf(netip.MustParseAddr("2001:db8:1:2::3"), 56); got != netip.MustParsePrefix("2001:db8:1::/56") {
		t.Errorf("with /56: %s", got)
	}
	if got := SourceOf(netip.Addr{}, SourceBits6); got.IsValid() {
		t.Errorf("the zero address counts as %s", got)
	}
}
