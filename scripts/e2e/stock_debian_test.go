//go:build linux

package e2e

import (
	"net/netip"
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
	for _, tt := range []struct {
		release string
		kind    lab.Kind
		long    bool
	}{
		{release: "Debian 12", kind: lab.KindDovecot},
		{release: "Debian 13", kind: lab.KindDovecot24, long: true},
	} {
		t.Run(tt.release, func(t *testing.T) {
			if tt.long {
				testenv.Require(t, testenv.Long)
			}
			root := requireRootFS(t, tt.kind)
			o, err := lab.MailHostOptions(root, lab.Options{})
			if err != nil {
				t.Fatal(err)
			}
			m := bootMachineWithOptions(t, "", o)
			m.awaitAgent()
			m.awaitListener(mxAddr)
			m.awaitListener(imap)

			// Retry, because Postfix depends on Dovecot's authentication service, which may not be ready yet.
			m.eventually("legitimate mail is accepted", func() bool {
				return m.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 1}).Accepted == 1
			})

			// An attacker of the IMAP server is dropped there.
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

			// The agent's periodic checks find no problem.
			quiet := healthCheckInterval + time.Second
			if testenv.Long.IsMet() {
				quiet = 12 * time.Minute // the agent searches for other logs after ten minutes
			}
			for end := time.Now().Add(quiet); time.Now().Before(end); time.Sleep(time.Second) {
				m.expectOnlyDNSWarning()
			}
		})
	}
}

// awaitListener waits until a legitimate client can connect to addr.
func (r *rig) awaitListener(addr netip.AddrPort) {
	r.t.Helper()
	r.eventually(addr.String()+" answers", func() bool {
		conn, err := r.topology.Net.Dial(r.t.Context(), lab.Legitimate4, addr)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
}

// expectOnlyDNSWarning ends the test if the agent has any warning other than that the lab has no DNS server, or if the
// metrics count a different number of warnings.
func (m *systemdMachine) expectOnlyDNSWarning() {
	t := m.t
	t.Helper()
	status, ok := m.status()
	if !ok {
		t.Fatal("the agent does not respond")
	}
	for _, warning := range status.Warnings {
		if !strings.HasPrefix(warning, "no DNS resolver is responding") {
			t.Fatalf("the agent warns %q, want no warning except about DNS", warning)
		}
	}

	metrics, err := m.scrapeMetrics()
	mustSucceed(t, err)
	count, ok := metrics["mxshield_warnings"]
	if !ok {
		t.Fatal("the metric mxshield_warnings is missing")
	}
	if int(count) == len(status.Warnings) {
		return
	}

	// The warning about DNS may have appeared between the two requests.
	if later, _ := m.status(); int(count) != len(later.Warnings) {
		t.Fatalf("mxshield_warnings = %v, want the number of the warnings %q", count, later.Warnings)
	}
}
