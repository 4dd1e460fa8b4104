package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// readAttack passes the lines of a dictionary attack that were logged at the given time.
func (f *fixture) readAttack(loggedAt time.Time) {
	for range 30 {
		f.step(Event{&maillog.Event{
			Kind:   maillog.UnknownRecipient,
			Source: addr(client),
			Time:   loggedAt,
			Count:  1,
			User:   f.newName(),
		}})
	}
}

func TestUnblockForgivesEarlierOffencesThatAreReadLater(t *testing.T) {
	f := newFixture(t)
	unblockedAt := f.now
	f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear})
	f.wait(time.Minute)

	f.readAttack(unblockedAt.Add(-time.Second))
	f.wantBlocked(client, false)

	f.readAttack(unblockedAt)
	f.wantBlocked(client, true)
}

func TestLateUnblockLiftsBlockForEarlierOffences(t *testing.T) {
	for _, unblocked := range []string{client + "/32", prefix(client + "/24").Masked().String()} {
		for age, wantBlocked := range map[time.Duration]bool{2 * time.Minute: false, 0: true} {
			f := newFixture(t)
			f.readAttack(f.now.Add(-age))
			f.wantBlocked(client, true)

			unblockedAt := f.now.Add(-time.Minute)
			f.step(PeerEntries{{Prefix: prefix(unblocked), Kind: block.Clear, Since: unblockedAt, Until: unblockedAt}})
			f.wantBlocked(client, wantBlocked)
		}
	}
}
