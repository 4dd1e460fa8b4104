//go:build linux

package e2e

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// inspected is how often the agent looks for what is wrong.
const inspected = 5 * time.Second

// TestStockHost: the agent comes to a mail host with Debian's Postfix and Dovecot as it is, without a config. It reads both, has nothing to warn
// of, and who guesses passwords at IMAP is shut out there.
func TestStockHost(t *testing.T) {
	runFirst(t)
	long := os.Getenv("MXSHIELD_TEST_LONG") != ""
	for _, c := range []struct {
		release string
		kind    lab.Kind
		long    bool
	}{{"Debian 12", lab.KindDovecot, false}, {"Debian 13", lab.KindDovecot24, true}} {
		t.Run(c.release, func(t *testing.T) {
			if c.long && !long {
				t.Skip("skipped: one release is enough here; MXSHIELD_TEST_LONG=1 runs both")
			}
			if binaries == "" {
				t.Skip("skipped: " + why)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()
			root, err := lab.Root(ctx, lab.CacheDir(), c.kind, func(s string) { t.Log(s) })
			if err != nil {
				t.Skip("skipped: ", err)
			}
			o, err := lab.MailHost(root, lab.Options{})
			if err != nil {
				t.Fatal(err)
			}
			m := bootWith(t, "", o)
			m.eventually("the agent answers", func() bool { _, ok := m.status(); return ok })
			imap := netip.AddrPortFrom(lab.MX4, 143)
			for _, to := range []netip.AddrPort{mx, imap} {
				m.eventually(to.String()+" answers", func() bool {
					c, err := m.top.Net.Dial(t.Context(), lab.Honest4, to)
					if err == nil {
						c.Close()
					}
					return err == nil
				})
			}
			m.eventually("honest mail is accepted", func() bool { // Postfix asks Dovecot for its logins, which may not be ready yet
				return lab.Honest(t.Context(), m.top.Net, lab.Honest4, mx, lab.HonestOptions{Messages: 1}).Accepted == 1
			})
			attacker := netip.MustParseAddr("198.18.1.1")
			lab.MailboxBrute(t.Context(), m.top.Net, attacker, imap, lab.MailboxOptions{Attempts: 60})
			m.eventually("the guesser is blocked", func() bool { return m.blocked(attacker) })
			// Soon after its start the agent does not know yet that there is a mailbox server.
			m.eventually("the guesser is shut out of IMAP", func() bool { return m.timesOut(attacker, imap) })
			if m.timesOut(lab.Honest4, imap) {
				t.Error("a friend is not")
			}
			m.eventually("both logs are read", func() bool {
				s, ok := m.status()
				return ok && s.EventsByMTA["postfix"]["delivered"] > 0 && s.EventsByMTA["dovecot"]["auth_failure"] > 0
			})
			quiet := inspected + time.Second
			if long {
				quiet = 12 * time.Minute // after ten the agent looks for other logs
			}
			for end := time.Now().Add(quiet); time.Now().Before(end); time.Sleep(time.Second) {
				s, ok := m.status()
				have, err := m.scrape()
				n, there := have["mxshield_warnings"]
				wrong := slices.ContainsFunc(s.Warnings, func(w string) bool { return !strings.HasPrefix(w, "no DNS server answers") }) // there is none here
				if !ok || err != nil || wrong || int(n) != len(s.Warnings) || !there {
					t.Fatalf("warnings: %q, mxshield_warnings %v (%v), %v", s.Warnings, n, there, err)
				}
			}
		})
	}
}
