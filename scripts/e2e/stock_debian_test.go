//go:build linux

package e2e

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// healthCheckInterval is the interval at which the agent checks the host for problems.
const healthCheckInterval = 5 * time.Second

// TestStockDebianHostWorksWithoutConfig runs the agent with default settings on a host with Debian's stock Postfix and
// Dovecot. It must read both logs, raise no warning, and block an IMAP brute-force attack on the IMAP port.
func TestStockDebianHostWorksWithoutConfig(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	for _, c := range []struct {
		release string
		kind    lab.Kind
		long    bool
	}{{"Debian 12", lab.KindDovecot, false}, {"Debian 13", lab.KindDovecot24, true}} {
		t.Run(c.release, func(t *testing.T) {
			if c.long {
				testenv.Require(t, testenv.Long)
			}
			root := requireRootFS(t, c.kind)
			o, err := lab.MailHostOptions(root, lab.Options{})
			if err != nil {
				t.Fatal(err)
			}
			m := bootMachineWithOptions(t, "", o)
			m.eventually("the agent responds", func() bool {
				_, ok := m.status()
				return ok
			})
			imap := netip.AddrPortFrom(lab.MX4, 143)
			for _, to := range []netip.AddrPort{mxAddr, imap} {
				m.eventually(to.String()+" answers", func() bool {
					c, err := m.topology.Net.Dial(t.Context(), lab.Legitimate4, to)
					if err == nil {
						c.Close()
					}
					return err == nil
				})
			}
			// Retry, because Postfix depends on Dovecot's authentication service, which may not be ready yet.
			m.eventually("legitimate mail is accepted", func() bool {
				return lab.SendLegitimateMail(t.Context(), m.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 1}).Accepted == 1
			})
			attacker := netip.MustParseAddr("198.18.1.1")
			lab.RunMailboxBruteForce(t.Context(), m.topology.Net, attacker, imap, lab.MailboxOptions{Attempts: 60})
			m.eventually("the attacker is blocked", func() bool { return m.isBlocked(attacker) })
			// Shortly after startup, the agent may not have detected the IMAP server yet.
			m.eventually("the attacker is dropped on the IMAP port", func() bool {
				return m.connectTimesOut(attacker, imap)
			})
			if m.connectTimesOut(lab.Legitimate4, imap) {
				t.Error("a legitimate client is dropped on the IMAP port")
			}
			m.eventually("both logs are read", func() bool {
				s, ok := m.status()
				return ok && s.EventsByMTA["postfix"]["delivered"] > 0 && s.EventsByMTA["dovecot"]["auth_failure"] > 0
			})
			quiet := healthCheckInterval + time.Second
			if testenv.Long.IsMet() {
				quiet = 12 * time.Minute // the agent searches for other logs after ten minutes
			}
			for end := time.Now().Add(quiet); time.Now().Before(end); time.Sleep(time.Second) {
				s, ok := m.status()
				have, err := m.scrapeMetrics()
				n, there := have["mxshield_warnings"]
				// The warning about DNS is expected, because this lab has no DNS server.
				wrong := slices.ContainsFunc(s.Warnings, func(w string) bool {
					return !strings.HasPrefix(w, "no DNS resolver is responding")
				})
				isCounted := int(n) == len(s.Warnings)
				if !isCounted { // that warning may have appeared between the two requests
					later, _ := m.status()
					isCounted = int(n) == len(later.Warnings)
				}
				if !ok || err != nil || wrong || !isCounted || !there {
					t.Fatalf("warnings: %q, mxshield_warnings %v (%v), %v", s.Warnings, n, there, err)
				}
			}
		})
	}
}
