package score

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestHostThatLocalUsersMailIsNotBlockedForStaleRecipients checks that a host to which three local users wrote on three
// days may send to many unknown recipients, and that a host cannot gain this status by its own actions.
func TestHostThatLocalUsersMailIsNotBlockedForStaleRecipients(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		before func(x *server)
		exempt bool
	}{
		"three people, three days": {func(x *server) { x.repeat(3, day, func(i int) { x.sendOutbound(i) }) }, true},
		"people with a mailbox here, over webmail": {func(x *server) {
			x.repeat(3, day, func(i int) {
				x.deliver(trustedAddr, 50+i)
				x.observe(maillog.Event{Kind: maillog.OutboundDelivery, User: addressAt(ownDomain, 50+i), OrigRecipient: addressAt(700, 1)})
			})
		}, true},
		"nobody":                  {func(*server) {}, false},
		"three people in one day": {func(x *server) { x.repeat(3, time.Hour, func(i int) { x.sendOutbound(i) }) }, false},
		"one account, every day":  {func(x *server) { x.repeat(10, day, func(int) { x.sendOutbound(1) }) }, false},
		"senders without a mailbox": {func(x *server) {
			x.repeat(5, day, func(i int) {
				x.observe(maillog.Event{Kind: maillog.OutboundDelivery, User: addressAt(800, i), OrigRecipient: addressAt(700, 1)})
			})
		}, false},
		"answers to what it sends": {func(x *server) {
			x.repeat(5, day, func(i int) {
				x.observe(maillog.Event{Kind: maillog.Delivered, User: uint64(uint32(addressAt(700, 1)))})
				x.wait(time.Minute)
				x.sendOutbound(i)
			})
		}, false},
		"long ago": {func(x *server) {
			x.repeat(3, day, func(i int) { x.sendOutbound(i) })
			x.wait(60 * day)
			x.deliver(trustedAddr, 1)
			x.sendOutbound(9)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			x := newServer()
			c.before(x)
			y := newServer()
			m := newMemStore()
			m.save(x.Scorer)
			y.Scorer = m.load(t, y.cfg)
			for _, x := range []*server{x, y} { // check the original and the restored scorer
				x.now = t0.Add(70 * day)
				if c.exempt {
					x.now = t0.Add(4 * day)
				}
				x.emit(maillog.UnknownRecipient, 40, time.Second)
				if got := len(x.blocks) == 0; got != c.exempt {
					t.Errorf("not blocked: %v, want %v; %s", got, c.exempt, x.explain())
				}
			}
		})
	}
}
