package replay

import (
	"fmt"
	"testing"
	"time"
)

// setPostfixParameter installs a postconf that has a value for one parameter, and prints nothing for the others.
func (h *testHost) setPostfixParameter(name, value string) {
	h.writeFile("postconf", fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *%s*) echo '%s';; esac\n", name, value))
}

// deliverMessage logs a message from an external client, and its delivery to a recipient.
func (h *testHost) deliverMessage(to, relay string) {
	h.acceptMessage("198.18.0.1")
	h.logf("smtp[9]: 4A%08X: to=<%s>, relay=%s, delay=1, dsn=2.0.0, status=sent (250 Ok: queued as 5B%08[1]X)",
		h.seq, to, relay)
}

// exemptsMX reports whether an attack by the MX host of example.org causes no block.
func (h *testHost) exemptsMX() bool {
	h.dns.Set("example.org.", "MX", "20 mx2.example.org.")
	h.dns.Set("mx2.example.org.", "A", "198.18.0.3")
	h.dictionaryAttack("198.18.0.3", 30)

	out, _ := h.replay()
	return resultsBySource(out)["198.18.0.3/32"] != "blocked"
}

func TestReplayExemptsMXsOfLearnedDomains(t *testing.T) {
	for _, tt := range []struct {
		pattern, relay string
		want           bool
	}{
		{"/^info@/", "virtual", true},
		{`/^example\.org$/`, "virtual", true},
		{"/.*/", "virtual", false},
		{"/^info@/", "mx2.example.org[198.18.0.3]:25", false},
	} {
		h := newTestHost(t)
		table := h.writeFile("table", tt.pattern+" OK\n")
		h.setPostfixParameter("virtual_mailbox_domains", "mysql:/etc/postfix/sql.cf regexp:"+table)
		h.deliverMessage("anna@example.org", tt.relay)

		if got := h.exemptsMX(); got != tt.want {
			t.Errorf("pattern %s, relay %s: got the exemption %t, want %t", tt.pattern, tt.relay, got, tt.want)
		}
	}
}

func TestRejectionsForParkedDomainsAreNoRelayProbes(t *testing.T) {
	const parked = "p0.example : p1.example : p2.example : p3.example : " +
		"p4.example : p5.example : p6.example : p7.example"
	for domains, wantBlocks := range map[string]int{"example.org : " + parked: 0, "example.org": 1} {
		h := newTestHost(t)
		h.writeFile("exim4", "#!/bin/sh\necho 'domainlist local_domains = "+domains+"'\n")
		for i := range 8 {
			h.lines = append(h.lines, fmt.Sprintf("%s H=mail.example.net [198.18.0.7] F=<news@example.net> "+
				"rejected RCPT <info@p%d.example>: This domain accepts no mail", h.at.Format(time.DateTime), i))
			h.at = h.at.Add(time.Minute)
		}

		out, _ := h.replay("--no-dns")
		if got := len(out) - 1; got != wantBlocks {
			t.Errorf("local_domains = %s: got %d blocks, want %d", domains, got, wantBlocks)
		}
	}
}
