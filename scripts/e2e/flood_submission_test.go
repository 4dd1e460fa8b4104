//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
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
	if r.sendMail(from, submissionAddr, o).Accepted == 0 {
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

	// A login makes the user's address known.
	if r.submitAsUser(1, lab.Legitimate4, waitTimeout) == 0 {
		t.Fatal("user1 cannot log in")
	}
	r.awaitLogRead()
	r.kill() // the agent loads its known senders at startup
	r.start()
	r.eventually("the user is known", func() bool { return r.why(lab.Legitimate4).NoWait != "" })

	// Unknown clients flood the submission service.
	ctx, cancel := context.WithCancel(t.Context())
	var bots sync.WaitGroup
	defer bots.Wait()
	defer cancel()
	for _, a := range lab.Sources(lab.Attack4, 150) {
		bots.Go(func() {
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

	// A new address is delayed until it logs in over IMAP.
	roaming := lab.Sources(lab.Senders4, 2)
	expectPrefix(t, "why for an unknown client", r.why(roaming[0]).Waits,
		"may be delayed: the submission service has been flooded by unknown clients")
	o := lab.MailboxOptions{Attempts: 1, Users: []string{"user2@example.org"}, Password: "secret"}
	if got := lab.RunMailboxBruteForce(ctx, r.topology.Net, roaming[0], imap, o); got.Accepted != 1 {
		t.Fatalf("user2 cannot log in over IMAP: %+v", got)
	}
	r.eventually("user2 is known", func() bool { return r.why(roaming[0]).NoWait != "" })
	if r.submitAsUser(2, roaming[0], waitTimeout) == 0 {
		t.Error("user2 cannot send")
	}

	// The MX port is not affected.
	if s := r.status(); !s.Flood.Since.IsZero() {
		t.Errorf("admission control is also active on the MX port: %+v", s.Flood)
	}
	r.expectDelivery(roaming[1], mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
}
