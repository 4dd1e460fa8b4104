package trials

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func (c *blockedClient) isCharged(o Offence) bool {
	return c.schedule.IsCharged(c.block.Client, o.Event, c.now)
}

func TestRecipientsThatQueueRetriesAreRemembered(t *testing.T) {
	for _, tt := range []struct {
		name                    string
		offence                 Offence
		wantOrdinary, wantDaily bool
	}{
		{"deferred spamtrap", offence(maillog.Trap, 1, deferred), true, true},
		{"rejected spamtrap", offence(maillog.Trap, 1), false, false},
		{"deferred relay attempt", offence(maillog.RelayDenied, 1, deferred), false, true},
		{"deferred login", failedLogin(deferred), false, false},
	} {
		c := inTrial(t, sender)
		c.offend(tt.offence)
		check(t, tt.name+" is remembered in an ordinary trial", c.isCharged(tt.offence), tt.wantOrdinary)

		c = inDailyTrial(t, sender)
		c.offend(tt.offence)
		check(t, tt.name+" is remembered in a daily trial", c.isCharged(tt.offence), tt.wantDaily)
	}
}

func TestOldestRecipientIsForgottenAtLimit(t *testing.T) {
	for _, tt := range []struct {
		name       string
		start      func(*testing.T, profile) *blockedClient
		isDeferred bool
		limit      int
	}{
		{"deferred in an ordinary trial", inTrial, true, maxRecipients},
		{"rejected in a daily trial", inDailyTrial, false, maxRecipients},
		{"deferred in a daily trial", inDailyTrial, true, allowance.MaxRecipients},
	} {
		t.Run(tt.name, func(t *testing.T) {
			recipient := func(i int) Offence {
				o := offence(maillog.UnknownRecipient, 0)
				o.User = uint64(i+1) << 32
				o.Temporary = tt.isDeferred
				return o
			}

			c := tt.start(t, sender)
			for i := range tt.limit {
				c.offend(recipient(i))
			}
			c.offend(recipient(1)) // a repeat needs no room
			check(t, "the first is remembered at the limit", c.isCharged(recipient(0)), true)

			c.offend(recipient(tt.limit))
			check(t, "the first is remembered beyond the limit", c.isCharged(recipient(0)), false)
		})
	}
}

func TestRecipientAfterEndOfBlock(t *testing.T) {
	for _, tt := range []struct {
		name                       string
		client                     profile
		after                      time.Duration
		wasLifted, isBlockedAgain  bool
		wantDeferred, wantRejected bool
	}{
		{name: "not lifted", client: sender},
		{name: "lifted", client: sender, wasLifted: true, after: queueLifetime / 2, wantDeferred: true},
		{name: "lifted long ago", client: sender, wasLifted: true, after: queueLifetime},
		{name: "next block of a sender", client: sender, isBlockedAgain: true, wantDeferred: true, wantRejected: true},
		{name: "much later block of a sender", client: sender, isBlockedAgain: true, after: queueLifetime + day},
		{name: "next block of an unknown client", client: unknown, isBlockedAgain: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			deferral := offence(maillog.UnknownRecipient, 1, deferred)
			c := inTrial(t, tt.client)
			c.offend(deferral)
			if tt.wasLifted {
				c.lift()
			}

			c.waitUntil(c.block.Until.Add(tt.after))
			if tt.isBlockedAgain {
				c.blockAgain()
				c.sendSYN(smtp)
			}
			check(t, "a deferral is a repeat", c.isCharged(deferral), tt.wantDeferred)
			check(t, "a rejection is a repeat", c.isCharged(offence(maillog.UnknownRecipient, 1)), tt.wantRejected)
		})
	}
}
