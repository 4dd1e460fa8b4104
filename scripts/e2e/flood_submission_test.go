//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// guessPasswords tries three wrong passwords on the submission port, as a botnet client would.
func guessPasswords(ctx context.Context, h *lab.Host, from netip.Addr) lab.Result {
	return lab.RunSASLBruteForce(ctx, h, from, submissionAddr, lab.SASLOptions{Talk: shortTimeouts, Attempts: 3, PerSession: 3})
}

// submitAsUser logs in as the n-th user from the given address and submits a message. It returns the time that this
// took, or 0 if the message was not accepted.
func (r *rig) submitAsUser(n int, from netip.Addr, connect time.Duration) time.Duration {
	o := lab.LegitimateOptions{Talk: lab.Talk{Connect: connect, Reply: waitTimeout}, User: fmt.Sprintf("user%d@example.org", n), Password: "secret"}
	startTime := time.Now()
	if x := lab.SendLegitimateMail(r.t.Context(), r.topology.Net, from, submissionAddr, o); x.Accepted == 0 {
		return 0
	}
	return time.Since(startTime)
}

// TestRecentUsersAreAdmittedDuringSubmissionFlood fills the submission service with unknown clients. Admission control
// must not delay an address with a recent login, including a new address that has just logged in over IMAP, nor any
// client on the MX port.
func TestRecentUsersAreAdmittedDuringSubmissionFlood(t *testing.T) {
	runAlone(t)
	d := daemon{kind: lab.KindDovecot, logPath: syslogLog, options: lab.Options{Syslog: "traditional", Mailboxes: true, ProcessLimit: 20}, agentConfig: "limits: {flood: auto}\n"}
	r := d.newRig(t)
	r.start()
	if r.submitAsUser(1, lab.Legitimate4, waitTimeout) == 0 {
		t.Fatal("user1 cannot log in")
	}
	r.awaitLogRead()
	r.kill() // the agent loads its known senders at startup
	r.start()
	r.eventually("the user is known", func() bool { return r.why(lab.Legitimate4).NoWait != "" })
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for _, a := range lab.Sources(lab.Attack4, 150) {
		all.Go(func() {
			for ctx.Err() == nil {
				idleOnPort(ctx, r.topology.Net, a, submissionAddr)
			}
		})
	}
	r.eventually("admission control drops unknown clients", func() bool {
		s := r.status()
		return !s.FloodSubmission.Since.IsZero() && s.Packets["drop_stranger"] > 0
	})
	for range 5 {
		if r.submitAsUser(1, lab.Legitimate4, waitTimeout) == 0 {
			t.Error("the known user cannot send")
		}
	}
	roaming := lab.Sources(lab.Senders4, 2)
	if w := r.why(roaming[0]); !strings.HasPrefix(w.Waits, "may be delayed: the submission service has been flooded by unknown clients") {
		t.Errorf("unknown client: %q", w.Waits)
	}
	o := lab.MailboxOptions{Attempts: 1, Users: []string{"user2@example.org"}, Password: "secret"}
	if x := lab.RunMailboxBruteForce(ctx, r.topology.Net, roaming[0], netip.AddrPortFrom(lab.MX4, 143), o); x.Accepted != 1 {
		t.Fatalf("user2 cannot log in over IMAP: %+v", x)
	}
	r.eventually("user2 is known", func() bool { return r.why(roaming[0]).NoWait != "" })
	if r.submitAsUser(2, roaming[0], waitTimeout) == 0 {
		t.Error("user2 cannot send")
	}
	if s := r.status(); !s.Flood.Since.IsZero() {
		t.Errorf("admission control is also active on the MX port: %+v", s.Flood)
	}
	if h := lab.SendLegitimateMail(ctx, r.topology.Net, roaming[1], mxAddr, lab.LegitimateOptions{Talk: longTimeouts}); h.Accepted != 1 {
		t.Errorf("unknown client on the MX port: %+v", h)
	}
}

// TestSubmissionLatencyDuringBruteForce prints the submission latency while a botnet guesses passwords, for a user at a
// known address and for users at new addresses.
func TestSubmissionLatencyDuringBruteForce(t *testing.T) {
	runAlone(t)
	if os.Getenv("MXSHIELD_FIRE") == "" {
		t.Skip("skipped: it only prints measurements; MXSHIELD_FIRE=1 runs it")
	}
	for _, flood := range []string{"off", "auto"} {
		t.Run(flood, func(t *testing.T) {
			r := newRig(t, lab.Options{ProcessLimit: 30}, "limits: {flood: "+flood+"}\n")
			r.start()
			if r.submitAsUser(1, lab.Legitimate4, waitTimeout) == 0 {
				t.Fatal("user1 cannot log in")
			}
			r.awaitLogRead()
			r.kill() // the agent loads its known senders at startup
			r.start()
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			var all sync.WaitGroup
			sources := lab.Sources(lab.Attack4, 4094)
			for i := range 300 {
				all.Go(func() {
					for n := i; ctx.Err() == nil; n += 300 {
						guessPasswords(ctx, r.topology.Net, sources[n%len(sources)])
					}
				})
			}
			var known, roaming deliveryHistory
			startTime := time.Now()
			users := lab.Sources(lab.Senders4, 250)
			submit := func(to *deliveryHistory, interval time.Duration, pickUser func(i int) (int, netip.Addr)) {
				for i := 0; ctx.Err() == nil; i++ {
					all.Go(func() {
						since := time.Since(startTime)
						n, from := pickUser(i)
						if took := r.submitAsUser(n, from, 20*time.Second); took > 0 {
							to.add(since, took)
						} else {
							to.add(since, -1)
						}
					})
					select {
					case <-ctx.Done():
					case <-time.After(interval):
					}
				}
			}
			all.Go(func() {
				submit(&known, 200*time.Millisecond, func(int) (int, netip.Addr) { return 1, lab.Legitimate4 })
			})
			all.Go(func() {
				submit(&roaming, 500*time.Millisecond, func(i int) (int, netip.Addr) { return 2 + i%49, users[i%len(users)] })
			})
			all.Wait()
			for i := range min(len(known.latencies), len(roaming.latencies)) {
				k, _ := quantile(known.latencies[i], 0.5)
				k9, _ := quantile(known.latencies[i], 0.9)
				p, _ := quantile(roaming.latencies[i], 0.5)
				p9, _ := quantile(roaming.latencies[i], 0.9)
				t.Logf("%2d s: known %5d %5d ms, %d of %d failed; roaming %5d %5d ms, %d of %d failed", 2*i, k.Milliseconds(), k9.Milliseconds(),
					countUndelivered(known.latencies[i]), len(known.latencies[i]), p.Milliseconds(), p9.Milliseconds(), countUndelivered(roaming.latencies[i]), len(roaming.latencies[i]))
			}
			t.Logf("%+v", r.status().FloodSubmission)
		})
	}
}
