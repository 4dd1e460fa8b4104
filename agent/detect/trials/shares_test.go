package trials

import (
	"testing"
)

// competingSenders returns two clients whose daily trials are due, on a host that has n connections for such trials.
func competingSenders(t *testing.T, n int) (first, second *blockedClient) {
	first = clientAfter(t, officeWithMail, firstDailyDelay)
	first.schedule.SetProcessLimit(2 * n)
	return first, first.addClient(sender)
}

func TestDailyConnectionsAreSharedEqually(t *testing.T) {
	first, second := competingSenders(t, 4)
	for range 3 {
		first.connect(smtp)
	}

	check(t, "connections offered to the second client", second.sendSYN(smtp).Count, 2)
	check(t, "connections granted to the first", len(first.granted()), 2)
	check(t, "connections offered to the first", first.offered(), 0)
}

func TestTwoClientsCompeteForOneShare(t *testing.T) {
	for _, tt := range []struct {
		name  string
		first func(*blockedClient)
		want  bool
	}{
		{"first has an offer", func(c *blockedClient) { c.sendSYN(smtp) }, false},
		{"first is in an ordinary trial", func(c *blockedClient) { c.connect(imap) }, true},
		{"first is connected", func(c *blockedClient) {
			c.connect(smtp)
			c.wait(recentTrialTime)
		}, false},
		{"first has just disconnected", func(c *blockedClient) {
			c.connect(smtp)
			c.wait(recentTrialTime)
			c.disconnect()
		}, false},
		{"first is idle", func(c *blockedClient) {
			c.connect(smtp)
			c.disconnect()
			c.wait(recentTrialTime)
		}, true},
		{"first has failed", func(c *blockedClient) {
			c.connect(smtp)
			c.offend(guess())
		}, true},
		{"first has been busy for long", func(c *blockedClient) {
			c.connect(smtp)
			c.wait(minDailyUse)
			c.sendSYN(smtp)
		}, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			first, second := competingSenders(t, 1)
			tt.first(first)

			check(t, "the second client gets an offer", second.sendSYN(smtp).Count > 0, tt.want)
			if tt.want {
				check(t, "connections offered to the first", first.sendSYN(smtp).Count, 0)
			}
		})
	}
}

func TestClientThatHasYieldedUsesOnlyFreeShare(t *testing.T) {
	first, second := competingSenders(t, 1)
	first.connect(smtp)
	first.wait(minDailyUse)
	second.connect(smtp)
	check(t, "connections granted to the first client", len(first.granted()), 0)

	first.wait(minDailyUse)
	check(t, "connections offered to it while the second is busy", first.sendSYN(smtp).Count, 0)

	second.disconnect()
	first.wait(recentTrialTime)
	first.connect(smtp)
	check(t, "connections offered to the second when it returns", second.sendSYN(smtp).Count, 1)
}

func TestClientThatHasYieldedCompetesAgainInNextPeriod(t *testing.T) {
	first, second := competingSenders(t, 1)
	first.connect(smtp)
	first.wait(minDailyUse)
	second.connect(smtp)

	first.wait(dailyPeriod - minDailyUse)
	first.connect(smtp)

	// A client that has been idle has not yielded.
	first.disconnect()
	first.wait(recentTrialTime)
	first.addClient(sender).connect(smtp)
	first.wait(minDailyUse)
	check(t, "connections offered to the first client after a break", first.sendSYN(smtp).Count, 1)
}
