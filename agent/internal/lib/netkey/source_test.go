package netkey

import (
	"net/netip"
	"testing"
)

func TestEncodingIsStable(t *testing.T) {
	for _, c := range []struct {
		addr    string
		key     uint64
		decoded string
	}{
		{"192.0.2.1", 0xffff_c0000201, "192.0.2.1"},
		{"::ffff:192.0.2.1", 0xffff_c0000201, "192.0.2.1"},
		{"2001:db8:1:2::3", 0x20010db8_00010002, "2001:db8:1:2::"},
		{"::1", 0, "::"},
	} {
		if got := Of(netip.MustParseAddr(c.addr)); got != c.key {
			t.Errorf("Of(%s) = %#x, want %#x", c.addr, got, c.key)
		}
		if got := Addr(c.key); got.String() != c.decoded {
			t.Errorf("Addr(%#x) = %s, want %s", c.key, got, c.decoded)
		}
	}
}
