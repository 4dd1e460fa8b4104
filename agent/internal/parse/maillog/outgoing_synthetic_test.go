package maillog

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/scripts/loggen/month"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestMessagesInSyntheticLogAreAttributedToLogins parses a synthetic month of mail from 200 users.
func TestMessagesInSyntheticLogAreAttributedToLogins(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, o := range []month.Options{{Seed: 1}, {Seed: 1, Exim: true}} {
		m := month.New(o)
		owner := map[string]string{} // maps the queue ID of each spam message to its login
		missing := map[string]int{}
		for _, h := range m.Hacked {
			for _, id := range h.Bad {
				owner[id] = h.Login
			}
			missing[h.Login] = len(h.Bad)
		}
		p := New(Options{Seed: 1, Outgoing: true})
		var e Event
		var out Outgoing
		seen := map[string]bool{}
		byKind := map[SenderKind]int{}
		for _, l := range m.Lines {
			p.Parse([]byte(l), month.Start.AddDate(0, 1, 0), &e)
			if !p.Outgoing(&out) {
				continue
			}
			byKind[out.SenderKind]++
			name := string(out.Name)
			id := string(out.QueueID)
			if out.SenderKind == ByLogin && !slices.Contains(m.Logins, name) {
				t.Fatalf("%+v: unknown login %q: %s", o, name, l)
			}
			if h := owner[id]; h != "" {
				if name != h {
					t.Fatalf("%+v: %q, want %s: %s", o, name, h, l)
				}
				if !seen[id] {
					seen[id] = true
					missing[h]--
				}
			}
		}
		for login, n := range missing {
			if n != 0 {
				t.Errorf("%+v: %d spam messages of %s were not reported", o, n, login)
			}
		}
		if byKind[ByLogin] < 50_000 || byKind[ByAddress] < 1000 || byKind[ByProgram] < 5000 || byKind[ExternalSender] != 0 {
			t.Errorf("%+v: recipients by sender kind: %v", o, byKind)
		}
	}
}
