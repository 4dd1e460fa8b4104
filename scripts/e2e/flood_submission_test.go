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

// guessPasswords is what botnets do at the submission ports.
func guessPasswords(ctx context.Context, h *lab.Host, from netip.Addr) lab.Result {
	return lab.SASLBrute(ctx, h, from, sub, lab.SASLOptions{Talk: brief, Attempts: 3, PerSession: 3})
}

// login sends a message as the n-th user does from an address, and says how long it took; 0 if it was not sent.
func (r *rig) login(n int, from netip.Addr, connect time.Duration) time.Duration {
	o := lab.HonestOptions{Talk: lab.Talk{Connect: connect, Reply: patience}, User: fmt.Sprintf("user%d@example.org", n), Password: "secret"}
	began := time.Now()
	if x := lab.Honest(r.t.Context(), r.top.Net, from, sub, o); x.Accepted == 0 {
		return 0
	}
	return time.Since(began)
}

// TestFloodSubmission: strangers fill the submission service. Whoever logged in lately does not wait there, and who has just read his mail from a
// new address does not either. At the MX port nobody waits.
func TestFloodSubmission(t *testing.T) {
	runAlone(t)
	d := daemon{kind: lab.KindDovecot, log: syslogLog, o: lab.Options{Syslog: "traditional", Mailboxes: true, ProcessLimit: 20}, config: "limits: {flood: auto}\n"}
	r := d.rig(t)
	r.start()
	if r.login(1, lab.Honest4, patience) == 0 {
		t.Fatal("user1 cannot log in")
	}
	r.awaitLines()
	r.kill() // it learns who is known when it starts
	r.start()
	r.eventually("the user is known", func() bool { return r.why(lab.Honest4).NoWait != "" })
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for _, a := range lab.Sources(lab.Attack4, 150) {
		all.Go(func() {
			for ctx.Err() == nil {
				sitAt(ctx, r.top.Net, a, sub)
			}
		})
	}
	r.eventually("strangers wait", func() bool {
		s := r.status()
		return !s.FloodSubmission.Since.IsZero() && s.Packets["drop_stranger"] > 0
	})
	for range 5 {
		if r.login(1, lab.Honest4, patience) == 0 {
			t.Error("the user who is known cannot send")
		}
	}
	travels := lab.Sources(lab.Senders4, 2)
	if w := r.why(travels[0]); !strings.HasPrefix(w.Waits, "may have to wait: the submission service is full of strangers") {
		t.Errorf("somebody new: %q", w.Waits)
	}
	o := lab.MailboxOptions{Attempts: 1, Users: []string{"user2@example.org"}, Password: "secret"}
	if x := lab.MailboxBrute(ctx, r.top.Net, travels[0], netip.AddrPortFrom(lab.MX4, 143), o); x.Accepted != 1 {
		t.Fatalf("user2 cannot read his mail: %+v", x)
	}
	r.eventually("user2 is known", func() bool { return r.why(travels[0]).NoWait != "" })
	if r.login(2, travels[0], patience) == 0 {
		t.Error("user2 cannot send")
	}
	if s := r.status(); !s.Flood.Since.IsZero() {
		t.Errorf("strangers wait at the MX port, too: %+v", s.Flood)
	}
	if h := lab.Honest(ctx, r.top.Net, travels[1], mx, lab.HonestOptions{Talk: patient}); h.Accepted != 1 {
		t.Errorf("a stranger at the MX port: %+v", h)
	}
}

// TestFireSubmission prints how long users wait while a botnet guesses passwords: one who was here before, and those who travel.
func TestFireSubmission(t *testing.T) {
	runAlone(t)
	if os.Getenv("MXSHIELD_FIRE") == "" {
		t.Skip("skipped: it prints figures only; MXSHIELD_FIRE=1 runs it")
	}
	for _, flood := range []string{"off", "auto"} {
		t.Run(flood, func(t *testing.T) {
			r := newRig(t, lab.Options{ProcessLimit: 30}, "limits: {flood: "+flood+"}\n")
			r.start()
			if r.login(1, lab.Honest4, patience) == 0 {
				t.Fatal("user1 cannot log in")
			}
			r.awaitLines()
			r.kill() // it learns who is known when it starts
			r.start()
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			var all sync.WaitGroup
			sources := lab.Sources(lab.Attack4, 4094)
			for i := range 300 {
				all.Go(func() {
					for n := i; ctx.Err() == nil; n += 300 {
						guessPasswords(ctx, r.top.Net, sources[n%len(sources)])
					}
				})
			}
			var known, travels honest
			began := time.Now()
			users := lab.Sources(lab.Senders4, 250)
			ask := func(to *honest, every time.Duration, who func(i int) (int, netip.Addr)) {
				for i := 0; ctx.Err() == nil; i++ {
					all.Go(func() {
						since := time.Since(began)
						n, from := who(i)
						if took := r.login(n, from, 20*time.Second); took > 0 {
							to.add(since, took)
						} else {
							to.add(since, -1)
						}
					})
					select {
					case <-ctx.Done():
					case <-time.After(every):
					}
				}
			}
			all.Go(func() { ask(&known, 200*time.Millisecond, func(int) (int, netip.Addr) { return 1, lab.Honest4 }) })
			all.Go(func() {
				ask(&travels, 500*time.Millisecond, func(i int) (int, netip.Addr) { return 2 + i%49, users[i%len(users)] })
			})
			all.Wait()
			for i := range min(len(known.took), len(travels.took)) {
				k, _ := quantile(known.took[i], 0.5)
				k9, _ := quantile(known.took[i], 0.9)
				p, _ := quantile(travels.took[i], 0.5)
				p9, _ := quantile(travels.took[i], 0.9)
				t.Logf("%2d s: known %5d %5d ms, %d of %d failed; travels %5d %5d ms, %d of %d failed", 2*i, k.Milliseconds(), k9.Milliseconds(),
					failures(known.took[i]), len(known.took[i]), p.Milliseconds(), p9.Milliseconds(), failures(travels.took[i]), len(travels.took[i]))
			}
			t.Logf("%+v", r.status().FloodSubmission)
		})
	}
}
