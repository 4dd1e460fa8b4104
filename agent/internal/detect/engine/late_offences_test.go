package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// readAttack passes the lines of a dictionary attack that were logged at the given time.
func (x *fixture) readAttack(loggedAt time.Time) {
	for range 30 {
		x.recipients += 0x9e3779b97f4a7c15
		x.step(Event{&maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Time: loggedAt, Count: 1, User: x.recipients}})
	}
}

func TestUnblockForgivesEarlierOffencesThatAreReadLater(t *testing.T) {
	x := newFixture(t)
	unblockedAt := x.now
	_, err := x.opts.Table.Apply(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear}, unblockedAt)
	x.must(err)
	x.wait(time.Minute)

	x.readAttack(unblockedAt.Add(-time.Second))
	x.wantBlocked(client, false)
	x.readAttack(unblockedAt)
	x.wantBlocked(client, true)
}

func TestLateUnblockLiftsBlockForEarlierOffences(t *testing.T) {
	for _, unblocked := range []string{client + "/32", prefix(client + "/24").Masked().String()} {
		for age, wantBlocked := range map[time.Duration]bool{2 * time.Minute: false, 0: true} {
			x := newFixture(t)
			x.readAttack(x.now.Add(-age))
			x.wantBlocked(client, true)

			unblockedAt := x.now.Add(-time.Minute)
			x.step(PeerEntries{{Prefix: prefix(unblocked), Kind: block.Clear, Since: unblockedAt, Until: unblockedAt}})
			x.wantBlocked(client, wantBlocked)
		}
	}
}
