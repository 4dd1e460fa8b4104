package trials

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// trialKinds lets a test run for both kinds of trial.
var trialKinds = []struct {
	name    string
	isDaily bool
	start   func(*testing.T, profile) *blockedClient
	last    func(Status) Trial
}{
	{"ordinary", false, inTrial, func(s Status) Trial { return s.Last }},
	{"daily", true, inDailyTrial, func(s Status) Trial { return s.LastDaily }},
}

func TestStartedTrialOpensItsServices(t *testing.T) {
	for _, kind := range trialKinds {
		t.Run(kind.name, func(t *testing.T) {
			c := kind.start(t, officeWithMail)
			client := c.block.Client

			if want := []Start{{client, kind.isDaily}}; !slices.Equal(c.started, want) {
				t.Errorf("the started trials are %v, want %v", c.started, want)
			}
			check(t, "SMTP is open", c.schedule.IsRunning(client, maillog.ServiceMX, c.now), true)
			check(t, "IMAP is open", c.schedule.IsRunning(client, maillog.ServiceMailbox, c.now), !kind.isDaily)
		})
	}
}

func TestFailedTrialIsClosedOnce(t *testing.T) {
	for _, kind := range trialKinds {
		t.Run(kind.name, func(t *testing.T) {
			c := kind.start(t, officeWithMail)
			c.offend(guess())
			check(t, "trial", kind.last(c.status()), Trial{Failed, c.now, Budget, maillog.AuthFailure})
			check(t, "offered connections", c.offered(), 0)
			check(t, "granted connections", len(c.granted()), 0)

			c.wait(lateLineTime / 2)
			c.offend(guess())
			check(t, "closed trials after a late log line", len(c.closed), 1)

			c.wait(lateLineTime / 2)
			check(t, "active after the time for late log lines", c.schedule.IsActive(c.block.Client), false)
		})
	}
}

func TestFirewallEndsTrialsWithinItsPrefix(t *testing.T) {
	for _, kind := range trialKinds {
		t.Run(kind.name, func(t *testing.T) {
			c := kind.start(t, sender)
			neighbor := c.addClient(sender)
			neighbor.connect(smtp)

			c.schedule.FailWithin(c.block.Client, c.now)
			c.applyChanges()

			want := Trial{Outcome: Failed, End: c.now, Offence: maillog.UnknownRecipient}
			if kind.isDaily {
				want.Outcome = Expired // it continues if the firewall ends early
			}
			check(t, "trial", kind.last(c.status()), want)
			check(t, "connections of the client", len(c.granted()), 0)
			check(t, "connections of its neighbor", len(neighbor.granted()), 1)
		})
	}
}

// A log line can arrive before the report of its connection.
func TestOffenceStartsOfferedTrialUnlessFirewalled(t *testing.T) {
	c := clientAfter(t, unknown, basePause)
	firewalled := c.addClient(unknown)
	c.sendSYN(smtp)
	firewalled.sendSYN(smtp)
	c.schedule.FailWithin(firewalled.block.Client, c.now)

	c.offend(offence(maillog.RelayDenied, 1))
	firewalled.offend(offence(maillog.RelayDenied, 1))
	check(t, "trial", c.status().Last, Trial{Running, c.now.Add(period), 1, maillog.RelayDenied})
	check(t, "trials of the firewalled client", firewalled.status().Trials, 0)
}

func TestTrialEndsWithProbation(t *testing.T) {
	for name, end := range map[string]func(*blockedClient){
		"lift by a peer": (*blockedClient).lift,
		"manual block": func(c *blockedClient) {
			c.schedule.Expire(c.now, c.now, func(Connection) bool { return false })
			c.applyChanges()
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := inTrial(t, unknown)
			end(c)
			check(t, "trial", c.status().Last, Trial{Outcome: Expired, End: c.now})
			check(t, "offered connections", c.offered(), 0)
			check(t, "granted connections", len(c.granted()), 0)
		})
	}
}

func TestOffersLastUntilEndOfPeriod(t *testing.T) {
	c := clientAfter(t, user, basePause)
	c.sendSYN(imap)
	c.wait(offerTime / 2)
	check(t, "has an offer before the trial", c.offered() > 0, true)

	c.connect(imap)
	c.wait(period - time.Second)
	check(t, "has an offer in the last second", c.offered() > 0, true)

	c.wait(time.Second)
	check(t, "has an offer after the trial", c.offered() > 0, false)
}

func TestLateConnectionHasTimeForItsMessage(t *testing.T) {
	c := inTrial(t, unknown)
	c.wait(period - time.Second)
	c.connect(smtp)

	c.wait(minMailTime - time.Second)
	check(t, "connections just before minMailTime", len(c.granted()), 1)
	c.wait(time.Second)
	check(t, "connections after minMailTime", len(c.granted()), 0)
}
