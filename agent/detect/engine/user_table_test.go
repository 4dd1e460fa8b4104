package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestUserTableOutageFailsNoTrialAndUsesNoAllowance(t *testing.T) {
	const domain = 7
	mailbox := func(n int) uint64 { return uint64(n)<<32 | domain }
	partner := func(n int) string { return fmt.Sprintf("198.19.%d.25", n) }

	for isDown, want := range map[bool]trials.Outcome{true: trials.Running, false: trials.Failed} {
		f := newFixture(t)
		f.blockForDictionary(3 * day)
		f.waitWithRetry(client, firstPause)
		f.beginTrial(client)

		reject := func(from string, recipient uint64) {
			f.step(Event{&maillog.Event{
				Kind: maillog.UnknownRecipient, Source: addr(from), Time: f.now, Count: 1,
				User: recipient, UnknownDomain: domain,
			}})
		}

		for n := 1; n <= 5; n++ {
			f.logEvent(maillog.Delivered, partner(n))
			f.step(Event{&maillog.Event{
				Kind: maillog.Recipient, Source: addr(partner(n)), Time: f.now, Count: 1,
				User: mailbox(n), OrigRecipient: mailbox(n),
			}})
		}
		f.wait(time.Second)

		// The trial has charged the client for one of the recipients before.
		reject(client, mailbox(100))
		before := f.clientLedger()
		for n := 1; n <= 5 && isDown; n++ {
			reject(partner(n), mailbox(n))
		}

		for i := range 3000 {
			reject(client, mailbox(100+i%3))
		}
		if got := f.probation().Last.Outcome; got != want {
			t.Errorf("with the user table down: %t, the outcome of the trial is %v, want %v", isDown, got, want)
		}
		if after := f.clientLedger(); isDown && after != before {
			t.Errorf("the outage has changed the ledger from %+v to %+v", before, after)
		}
	}
}
