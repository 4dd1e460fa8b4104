package block

import (
	"net/netip"
	"testing"
)

func TestSourceOfGroupsIPv6ByPrefix(t *testing.T) {
	for _, tt := range []struct {
		addr  string
		bits6 int
		want  string
	}{
		{"192.0.2.7", SourceBits6, "192.0.2.7/32"},
		{"::ffff:192.0.2.7", SourceBits6, "192.0.2.7/32"},
		{"2001:db8:1:2:3:4::5", SourceBits6, "2001:db8:1:2::/64"},
		{"fe80::1%eth0", SourceBits6, "fe80::/64"},
		{"2001:db8:1:2::3", 56, "2001:db8:1::/56"},
	} {
		if got := SourceOf(netip.MustParseAddr(tt.addr), tt.bits6); got.String() != tt.want {
			t.Errorf("SourceOf(%s, %d) = %s, want %s", tt.addr, tt.bits6, got, tt.want)
		}
	}

	if got := SourceOf(netip.Addr{}, SourceBits6); got.IsValid() {
		t.Errorf("SourceOf of the zero address = %s, want an invalid prefix", got)
	}
}
