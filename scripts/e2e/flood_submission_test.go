//go:build linux

package e2e

import (
	"context"
	"net/netip"
	"sync"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// canSubmit reports whether a user can log in from the given address and submit a message.
func (r *rig) canSubmit(user string, from netip.Addr) bool {
	options := lab.LegitimateOptions{Talk: longTimeouts, User: user, Password: "secret"}
	return r.sendMail(from, submissionAddr, options).Accepted > 0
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
		agentConfig: autoFloodConfig,
	}
	r := d.newRig(t)
	r.start()

	// A login makes the user's address known.
	if !r.canSubmit("user1@example.org", lab.Legitimate4) {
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

	for i := range 5 {
		if !r.canSubmit("user1@example.org", lab.Legitimate4) {
			t.Errorf("user1 cannot send message %d from its known address", i+1)
		}
	}

	// A new address is delayed until it logs in over IMAP.
	src := lab.Sources(lab.Senders4, 2)
	roaming, unknownSender := src[0], src[1]
	expectPrefix(t, "why for an unknown client", r.why(roaming).Waits,
		"may be delayed: the submission service has been flooded by unknown clients")
	login := lab.MailboxOptions{
		Talk:     longTimeouts,
		Attempts: 1,
		Users:    []string{"user2@example.org"},
		Password: "secret",
	}
	if got := lab.RunMailboxBruteForce(ctx, r.topology.Net, roaming, imap, login); got.Accepted != 1 {
		t.Fatalf("user2 cannot log in over IMAP: %+v", got)
	}
	r.eventually("user2 is known", func() bool { return r.why(roaming).NoWait != "" })
	if !r.canSubmit("user2@example.org", roaming) {
		t.Error("user2 cannot send")
	}

	// The MX port is not affected.
	if s := r.status(); !s.Flood.Since.IsZero() {
		t.Errorf("admission control is also active on the MX port: %+v", s.Flood)
	}
	r.expectDelivery(unknownSender, mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
}
