package notify

import (
	"net"
	"testing"
)

// connAt is a connection that has the same IP address at both ends.
type connAt struct {
	net.Conn
	ip string
}

func (c connAt) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.ParseIP(c.ip)} }
func (c connAt) RemoteAddr() net.Addr { return c.LocalAddr() }

func TestHeloName(t *testing.T) {
	for _, tt := range []struct {
		node, ip string
		isReport bool
		want     string
	}{
		{"mx1.example.org", "127.0.0.1", false, "mx1.example.org"},
		{"mx1.example.org", "192.0.2.25", false, "mx1.example.org"},
		{"mx1.example.org", "127.0.0.1", true, "mx1.example.org"},
		{"mx1.example.org", "192.0.2.25", true, "[192.0.2.25]"},
		{"mx1", "127.0.0.1", false, "example.com"},
		{"mx1", "::1", true, "example.com"},
		{"mx1", "2001:db8::25", false, "[IPv6:2001:db8::25]"},
	} {
		s := mailSender{node: tt.node, hidesNode: tt.isReport, from: "abuse@example.com"}
		if got := s.heloName(connAt{ip: tt.ip}); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}
