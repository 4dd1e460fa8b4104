package replay

import "testing"

func TestReplayLearnsRelayDomainsOfGateway(t *testing.T) {
	const inSQL = "mysql:/etc/postfix/sql.cf"
	for _, tt := range []struct {
		relayDomains, relay string
		want                bool
	}{
		{inSQL, "10.0.0.9[10.0.0.9]:25", true},
		{inSQL, "backend[fd00::9]:25", true},
		{inSQL, "127.0.0.1[127.0.0.1]:10024", false},
		{inSQL, "mx2.example.org[198.18.0.3]:25", false},
		{"example.com", "10.0.0.9[10.0.0.9]:25", false},
	} {
		h := newTestHost(t)
		h.setPostfixParameter("relay_domains", tt.relayDomains)
		h.deliverMessage("anna@example.org", tt.relay)

		if got := h.exemptsMX(); got != tt.want {
			t.Errorf("relay_domains %s, relay %s: got the exemption %t, want %t", tt.relayDomains, tt.relay, got, tt.want)
		}
	}
}
