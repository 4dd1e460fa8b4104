package netkey

import (
	"net/netip"
	"testing"
)

// Keys are stored, so their encoding must not change. An IPv4 key is 0xffff followed by the address, and an IPv6 key is
// the upper 64 bits of the address.
func TestEncodingIsStable(t *testing.T) {
	for _, tt := range []struct {
		addr    string
		key     uint64
		decoded string
	}{
		{"192.0.2.1", 0xffff_c0000201, "192.0.2.1"},
		{"::ffff:192.0.2.1", 0xffff_c0000201, "192.0.2.1"},
		{"2001:db8:1:2::3", 0x20010db8_00010002, "2001:db8:1:2::"},
		{"::1", 0, "::"},
	} {
		if got := Of(netip.MustParseAddr(tt.addr)); got != tt.key {
			t.Errorf("Of(%s) = %#x, want %#x", tt.addr, got, tt.key)
		}
		if got := Addr(tt.key); got.String() != tt.decoded {
			t.Errorf("Addr(%#x) = %s, want %s", tt.key, got, tt.decoded)
		}
	}
}
