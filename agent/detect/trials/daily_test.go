package trials

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestOffencesThatFailDailyTrial(t *testing.T) {
	const tooMany = maxDailyOffences + 1
	for _, tt := range []struct {
		name     string
		client   profile
		offences []Offence
		want     Outcome
	}{
		{"new recipients", sender, times(tooMany, offence(maillog.UnknownRecipient, 1)), Running},
		{"repeated recipients", sender, times(tooMany, offence(maillog.UnknownRecipient, 1, repeated)), Failed},
		{"retries", sender, times(tooMany, offence(maillog.UnknownRecipient, 1, repeated, deferred)), Running},
		{"two spamtraps", sender, times(2, offence(maillog.Trap, Budget)), Failed},
		{"two excused spamtraps", sender, times(2, offence(maillog.Trap, 1)), Running},
		{"two other offences", officeWithMail, times(2, offence(maillog.RelayDenied, Budget)), Running},
		{"AUTH on port 25", sender, times(1, failedLogin(unchecked)), Failed},
		{"AUTH on an open submission port", sender, times(1, failedLogin(unchecked, onSubmission)), Running},
	} {
		c := inDailyTrial(t, tt.client)
		c.wait(dailyPeriod) // the number of offences does not end the first period
		c.connect(smtp)
		c.offend(tt.offences...)
		check(t, "outcome after "+tt.name, c.status().LastDaily.Outcome, tt.want)
	}
}

func TestLimitsOfDailyTrialApplyForOneDay(t *testing.T) {
	c := inDailyTrial(t, sender)
	tomorrow := c.now.Add(dailyInterval)
	c.offend(offence(maillog.Trap, Budget))
	c.offend(times(maxDailyOffences, offence(maillog.RelayDenied, 1))...)

	c.wait(dailyPeriod)
	check(t, "next daily trial", c.status().NextDaily, tomorrow)

	c.waitUntil(tomorrow)
	c.connect(smtp)
	c.offend(offence(maillog.Trap, Budget))
	check(t, "outcome after the next day's first spamtrap", c.status().LastDaily.Outcome, Running)
}

func TestFailedDailyTrialRestartsPause(t *testing.T) {
	for _, tt := range []struct {
		name   string
		client profile
		want   time.Duration
	}{{"a sender", sender, 2 * basePause}, {"an office", officeWithMail, basePause}} {
		c := inDailyTrial(t, tt.client)
		c.offend(failedLogin(unchecked))
		check(t, "pause of "+tt.name, c.pause(), tt.want)
	}
}

func TestLateLoginsAreExcusedEachTimeUsersPortsClose(t *testing.T) {
	c := inDailyTrial(t, sender)
	for range 2 {
		c.block.AllPorts = false
		c.offend(failedLogin())

		c.block.AllPorts = true
		c.block.ChangedAt = c.now
		c.offend(times(maxLateMXFailures, failedLogin())...)
	}
	check(t, "outcome", c.status().LastDaily.Outcome, Running)
}

func TestLiftAtEndOfDailyTrial(t *testing.T) {
	for _, tt := range []struct {
		name      string
		client    profile
		points    float64 // of an offence in the last minute
		want      Outcome
		wantLifts int
	}{
		{"few offences", sender, 1, Passed, 1},
		{"many offences", sender, Budget, Expired, 0},
		{"brute force", officeWithMail, 1, Expired, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := inDailyTrial(t, tt.client)
			c.pass(message)
			c.wait(dailyPeriod - time.Minute)
			check(t, "lifts before the end", len(c.passed), 0)

			c.offend(offence(maillog.RelayDenied, tt.points))
			c.wait(time.Minute)
			c.wait(time.Second)
			check(t, "lifts after the end", len(c.passed), tt.wantLifts)
			check(t, "outcome", c.status().LastDaily.Outcome, tt.want)

			c.restart()
			check(t, "the trial continues after a restart", c.schedule.IsActive(c.block.Client), false)
		})
	}
}

func TestRestartDoesNotShortenDraining(t *testing.T) {
	c := inDailyTrial(t, sender)
	c.pass(message)
	c.offend(offence(maillog.RelayDenied, Budget))
	c.restart()
	c.wait(0)

	c.wait(drainedAfter / 2)
	check(t, "lifts before drainedAfter", len(c.passed), 0)
	c.wait(drainedAfter / 2)
	check(t, "lifts after drainedAfter", len(c.passed), 1)
}

// The offences that cause a relapse are not charged to the trial, but show that the queue has not drained.
func TestRelapseRestartsDraining(t *testing.T) {
	c := inDailyTrial(t, sender)
	c.offend(offence(maillog.RelayDenied, Budget))
	c.lift()

	c.wait(time.Minute)
	c.blockAgain()
	c.connect(smtp)
	c.pass(message)

	c.wait(time.Second)
	check(t, "lifts a second after the relapse", len(c.passed), 0)
	c.wait(drainedAfter)
	check(t, "lifts after drainedAfter", len(c.passed), 1)
}

func TestMailBeforeLiftDoesNotLiftRelapse(t *testing.T) {
	c := inDailyTrial(t, sender)
	c.pass(message)
	c.lift()

	c.blockAgain()
	c.connect(smtp)
	c.wait(dailyPeriod)
	check(t, "lifts", len(c.passed), 0)
}

func TestBouncedMailEndsDailyTrialsOfNewSender(t *testing.T) {
	known := inDailyTrial(t, sender)
	known.schedule.RevokeDaily(known.block.Client, known.now)
	check(t, "phase of a known sender", known.status().Daily, Open)

	c := inDailyTrial(t, profile{block: sender.block})
	c.block.HasDelivered = false
	c.schedule.RevokeDaily(c.block.Client, c.now)
	c.applyChanges()
	check(t, "phase of a new sender", c.status().Daily, Denied)
	check(t, "its granted connections", len(c.granted()), 0)

	c.block.HasDelivered = true
	check(t, "its phase after other mail", c.status().Daily, Due)
}

func TestDailyTrialTakesOverMXConnections(t *testing.T) {
	c := clientAfter(t, officeWithMail, firstDailyDelay-time.Second)
	mail := c.connect(smtp)
	mailbox := c.connect(imap)

	c.wait(time.Second)
	c.connect(smtp)
	check(t, "open connections", len(c.schedule.Open()), 3)

	c.offend(guess())
	check(t, "IMAP passes after the ordinary trial has failed", c.grants[mailbox] > 0, false)
	check(t, "SMTP passes after the ordinary trial has failed", c.grants[mail] > 0, true)

	c.wait(period)
	check(t, "SMTP passes after its deadline", c.grants[mail] > 0, false)
}

func TestDailyTrialOffersNothingOnUsersPorts(t *testing.T) {
	c := inDailyTrial(t, officeWithMail)
	mailbox := c.connect(imap)
	c.offend(guess())

	before := c.offered()
	c.schedule.Release(c.block.Client, mailbox, c.now)
	c.applyChanges()
	check(t, "offered connections after the end of the IMAP connection", c.offered(), before)
}

func TestLoginBelongsToOrdinaryTrialIfAllPortsAreBlocked(t *testing.T) {
	c := inDailyTrial(t, officeWithMail)
	c.connect(imap)
	c.pass(login)
	check(t, "ordinary trial after a login", c.status().Last.Outcome, Passed)

	c = clientAfter(t, sender, firstDailyDelay-time.Second)
	c.connect(smtp)
	c.wait(time.Second)
	c.connect(smtp)
	c.offend(failedLogin(unchecked))
	check(t, "daily trial after AUTH in a block of port 25", c.status().LastDaily.Outcome, Failed)
}

func TestEachOrdinaryTrialExplainsLimitedLateLogins(t *testing.T) {
	c := inDailyTrial(t, officeWithMail)
	for range 2 {
		c.now = later(c.now, c.status().Next) // the attempt comes before the next Expire
		c.connect(imap)
		c.offend(guess())
		c.offend(times(maxLateFailures, failedLogin(onSubmission))...)
		check(t, "daily trial at the limit", c.status().LastDaily.Outcome, Running)
	}

	c.offend(failedLogin(onSubmission))
	check(t, "daily trial beyond the limit", c.status().LastDaily.Outcome, Failed)
}
