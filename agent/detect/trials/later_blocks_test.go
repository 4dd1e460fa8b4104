package trials

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
)

func TestRelapseDoublesPauseOnce(t *testing.T) {
	c := inTrial(t, user)
	c.lift()
	check(t, "pause while the lifted block is still in effect", c.pause(), 0)

	c.blockAgain()
	c.sendSYN(imap)
	check(t, "pause after the relapse", c.pause(), 2*basePause)

	c.wait(basePause)
	c.blockAgain()
	check(t, "rest of the pause after another block without a lift", c.pause(), basePause)
}

func TestRetryCountsFromRelapse(t *testing.T) {
	c := inTrial(t, guesser)
	c.lift()
	c.wait(day)
	c.blockAgain()
	check(t, "latest time for a retry", c.status().RetryBy, c.now.Add(maxRetryGap))
}

func TestRelapseKeepsBacklog(t *testing.T) {
	c := clientAfter(t, sender, dailyInterval)
	c.lift()
	c.blockAgain()
	c.sendSYN(smtp)
	check(t, "backlog", c.schedule.Backlog(c.block.Client, c.now), allowance.PerDay)
}

func TestLiftByPeerShowsMailOrLogin(t *testing.T) {
	for _, tt := range []struct {
		name                string
		client              profile
		wantMail, wantLogin bool
	}{{"port 25", unknown, true, false}, {"brute force", guesser, false, true}} {
		t.Run(tt.name, func(t *testing.T) {
			c := inTrial(t, tt.client)
			s, client := c.schedule, c.block.Client
			check(t, "WasLiftedByLogin before the lift", s.WasLiftedByLogin(client, c.now), false)

			c.lift()
			check(t, "HasDelivered", s.HasDelivered(client), tt.wantMail)
			check(t, "WasLiftedByLogin", s.WasLiftedByLogin(client, c.now), tt.wantLogin)
			check(t, "WasLiftedByLogin after the block", s.WasLiftedByLogin(client, c.block.Until), false)
		})
	}
}

func TestFailedLoginsAfterRelapseChangePause(t *testing.T) {
	c := inTrial(t, guesser)
	c.lift()
	c.blockAgain()
	c.wait(time.Minute)
	charge := func(o Offence) { c.schedule.ChargeAfterLift(c.block.Client, &c.block, o, c.now) }

	charge(guess())
	check(t, "pause after a guess", c.pause(), pauseFor(Budget+loginNamePoints))

	for range 100 {
		charge(guess())
	}
	charge(failedLogin(ofAccount))
	check(t, "next trial after the name of an account", c.status().Next, c.block.Since.Add(maxAccountPause))
}

func TestListingDoesNotKeepClientUnknownInNextBlock(t *testing.T) {
	c := inTrial(t, listed)
	c.past.HadMail = true
	check(t, "known during the listing", c.status().IsKnown, false)

	c.block.IsListing = false
	c.blockAgain()
	check(t, "known in the next block", c.status().IsKnown, true)
}

func TestOldPastNeedsConfirmation(t *testing.T) {
	both := Past{HadMail: true, HadLogin: true}
	for _, tt := range []struct {
		name          string
		first, second Past // what the history has at each block
		duration, gap time.Duration
		wantKnown     bool
	}{
		{"recent mail", sender.past, Past{}, day, minTimeUnblocked, true},
		{"recent login", user.past, Past{}, day, minTimeUnblocked, true},
		{"old mail and login", both, Past{}, retention, time.Hour, false},
		{"confirmed mail", both, sender.past, retention, time.Hour, true},
		{"confirmed login", both, user.past, retention, time.Hour, true},
		{"old mail, and a login in a trial", sender.past, user.past, retention, time.Hour, false},
		{"an old login, and mail in a trial", user.past, sender.past, retention, time.Hour, false},
	} {
		c := newHost(t).addClient(profile{past: tt.first})
		c.block.Until = t0.Add(tt.duration)
		c.sendSYN(smtp)
		c.restart()

		c.wait(tt.duration + tt.gap)
		c.past = tt.second
		c.blockAgain()
		check(t, "known with "+tt.name, c.status().IsKnown, tt.wantKnown)
	}
}

func TestOldDeliveryNeedsConfirmation(t *testing.T) {
	c := inDailyTrial(t, profile{block: sender.block})
	c.wait(day)
	c.restart()

	c.wait(retention)
	c.block.HasDelivered = false
	c.blockAgain()
	c.sendSYN(smtp)
	check(t, "phase of the daily trials", c.status().Daily, Denied)

	c.block.HasDelivered = true
	check(t, "next daily trial after new mail", c.status().NextDaily, c.now.Add(firstDailyDelay))
}

func TestBlockThatBeginsInTrialKeepsOldPast(t *testing.T) {
	c := inTrial(t, user)
	c.block.Until = c.now.Add(retention)
	c.wait(retention - time.Second)
	c.connect(imap)

	c.wait(time.Second)
	c.past = Past{}
	c.blockAgain()
	c.sendSYN(imap)

	c.wait(day)
	check(t, "known a day into the second block", c.status().IsKnown, true)
}

func TestDailyTrialsStartOverInMuchLaterBlock(t *testing.T) {
	c := inDailyTrial(t, sender)
	c.waitUntil(c.block.Until.Add(2 * dailyInterval))
	c.blockAgain()
	check(t, "next daily trial", c.status().NextDaily, c.now.Add(firstDailyDelay))
}
