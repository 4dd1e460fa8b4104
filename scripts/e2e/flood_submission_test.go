//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// submitAsUser logs in as the n-th user from the given address and submits a message. It returns the time that this
// took, or 0 if the message was not accepted.
func (r *rig) submitAsUser(n int, from netip.Addr, connect time.Duration) time.Duration {
	o := lab.LegitimateOptions{
		Talk:     lab.Talk{Connect: connect, Reply: waitTimeout},
		User:     fmt.Sprintf("user%d@example.org", n),
		Password: "secret",
	}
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
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	d := daemon{
		kind:        lab.KindDovecot,
		logPath:     syslogLog,
		options:     lab.Options{Syslog: "traditional", Mailboxes: true, ProcessLimit: 20},
		agentConfig: "limits: {flood: auto}\n",
	}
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
