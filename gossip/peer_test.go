package gossip

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

func TestParsePeer(t *testing.T) {
	for _, tt := range []struct {
		in, host string
		port     uint16
		isIP     bool
	}{
		{"192.0.2.7", "192.0.2.7", DefaultPort, true},
		{"192.0.2.7:1", "192.0.2.7", 1, true},
		{"2001:db8::7", "2001:db8::7", DefaultPort, true},
		{"[2001:db8::7]", "2001:db8::7", DefaultPort, true},
		{"[2001:db8::7]:2", "2001:db8::7", 2, true},
		{"mx2", "mx2", DefaultPort, false},
		{"mx2.example.org.", "mx2.example.org.", DefaultPort, false},
		{"mx2:3", "mx2", 3, false},
		{"mx2:", "mx2", DefaultPort, false},
	} {
		want := &configuredPeer{configText: tt.in, host: tt.host, port: tt.port, isIP: tt.isIP}
		if tt.isIP {
			want.addrs = []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(tt.host), tt.port)}
		}

		got, err := parsePeer(tt.in, DefaultPort)
		if err != nil {
			t.Errorf("parsePeer(%q): %v", tt.in, err)
			continue
		}
		diff := cmp.Diff(want, got, cmp.AllowUnexported(configuredPeer{}), cmpopts.EquateComparable(netip.AddrPort{}))
		if diff != "" {
			t.Errorf("parsePeer(%q) mismatch (-want +got):\n%s", tt.in, diff)
		}
	}
}

func TestParsePeerRejectsInvalidAddresses(t *testing.T) {
	for _, invalid := range []string{
		"", ":7946", "mx2:0", "mx2:99999", "mx2:x",
		"192.0.2", "0.0.0.0", "::", "::ffff:0.0.0.0", "224.0.0.1",
		"a b", "a/b", "-mx", "a..b", "mx1,mx2", "udp://mx1", strings.Repeat("a", 300),
	} {
		if got, err := parsePeer(invalid, DefaultPort); err == nil {
			t.Errorf("parsePeer(%q) = %+v, want an error", invalid, got)
		}
	}
}
