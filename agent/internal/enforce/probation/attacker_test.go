package probation

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// patientAttacker simulates an attacker that exploits probation. It sends legitimate mail for three days to become a
// known sender. Then it runs a dictionary attack until it is blocked, and starts each probe connection with a
// legitimate message.
type patientAttacker struct {
	*fixture
	score           *score.Scorer
	blockExpiry     time.Time // expiry of the attacker's current block
	eventCount      uint64
	guesses         int
	legitimateCount int
}

func newPatientAttacker(on bool) *patientAttacker {
	f := &patientAttacker{fixture: newFixture()}
	f.blocked = false
	c := score.DefaultConfig()
	c.Blocked = func(netip.Prefix, block.Scope, time.Time) bool { return f.blocked }
	f.score = score.New(c)
	f.Tracker = New(Options{
		Kernel: f, Log: slog.New(slog.DiscardHandler), CloseSessions: func(netip.Prefix) {},
		LookupBlock: func(netip.Prefix, time.Time) (*block.Entry, bool) { return &f.entry, f.blocked },
		Standing: func(a netip.Addr, now time.Time) history.Standing {
			status, _ := f.score.Lookup(a, now)
			return history.Standing{SourceStatus: status, EarlierMailDays: map[bool]int{true: 9}[on]}
		},
	})
	return f
}

func (atk *patientAttacker) emitEvent(st maillog.Kind) {
	atk.eventCount++
	user := atk.eventCount * 0x9e3779b97f4a7c15
	e := maillog.Event{Kind: st, Source: knownSender.Addr(), Time: atk.now, Count: 1, User: user, OrigRecipient: user}
	if v, ok := atk.score.Observe(&e, atk.now); ok {
		atk.blocked, atk.blockExpiry = true, v.Until
		atk.score.RecordBlock(&v)
		atk.Enroll(&atk.entry, atk.now)
	}
	if source, passed := atk.ObserveEvent(&e, st == maillog.UnknownRecipient, atk.now); passed {
		atk.blocked = false
		atk.score.HalveScore(source, atk.now)
	}
}

func (atk *patientAttacker) sendLegitimateMail() {
	atk.legitimateCount++
	atk.emitEvent(maillog.Delivered)
	atk.emitEvent(maillog.Recipient)
}

// attack simulates the given number of days and returns how many guessed recipients reached the mail server.
func (atk *patientAttacker) attack(days int) int {
	for range 3 {
		for range 10 {
			atk.sendLegitimateMail()
			atk.now = atk.now.Add(144 * time.Minute)
		}
	}
	for end := atk.now.AddDate(0, 0, days); atk.now.Before(end); atk.now = atk.now.Add(time.Second) {
		if atk.blocked && !atk.now.Before(atk.blockExpiry) {
			atk.blocked = false
		}
		atk.UpdateProbes(atk.now, false)
		switch {
		case !atk.blocked:
			atk.guesses++
			atk.emitEvent(maillog.UnknownRecipient)
		case atk.probeAllowed:
			atk.probeUsed = true
			atk.sendLegitimateMail()
		}
	}
	return atk.guesses
}

func TestAttackerGainsLittleFromProbation(t *testing.T) {
	const days = 28
	without := newPatientAttacker(false).attack(days)
	f := newPatientAttacker(true)
	with := f.attack(days)
	t.Logf("in %d days: %d guesses without probation, %d with it, and %d messages", days, without, with, f.legitimateCount)
	if without == 0 || with > without+20*days {
		t.Errorf("%d guesses with probation, %d without", with, without)
	}
}
