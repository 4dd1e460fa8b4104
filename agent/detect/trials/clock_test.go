package trials

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestScheduleStartsOverAfterClockWasAhead(t *testing.T) {
	for name, withWrongClock := range map[string]func(*blockedClient){
		"offence": func(c *blockedClient) {
			c.connect(smtp)
			c.now = c.now.Add(10 * maxPause)
			c.offend(offence(maillog.RelayDenied, 1))
		},
		"start of a trial": func(c *blockedClient) {
			c.wait(2 * maxPause)
			c.connect(smtp)
		},
		"extension of the block": func(c *blockedClient) {
			c.connect(smtp)
			c.now = c.now.Add(2 * retention)
			c.block.Until = c.now.Add(day)
			c.sendSYN(smtp)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := clientAfter(t, profile{block: Block{NeedsNoRetry: true}}, basePause)
			original := c.block
			withWrongClock(c)

			c.now = firstTrial
			c.block = original
			check(t, "pause", c.pause(), 0)
			check(t, "trials on record", c.status().Trials, 0)
		})
	}
}

func TestFailedTrialStaysClosedWhenClockIsSetBack(t *testing.T) {
	c := inTrial(t, guesser)
	c.offend(guess())
	c.wait(-time.Second)
	check(t, "offered connections", c.sendSYN(imap).Count, 0)
}
