package probation

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// friend is an attacker who knows the rules. He sends good mail for three days, and on each day later, so that he stays known. Then he guesses
// recipients until he is blocked, and with each chance he sends a good message first.
type friend struct {
	*gate
	score   *score.Scorer
	until   time.Time // of his block
	next    uint64
	guesses int
	good    int
}

func newFriend(on bool) *friend {
	f := &friend{gate: newGate()}
	f.blocked = false
	c := score.DefaultConfig()
	c.Blocked = func(netip.Prefix, block.Scope, time.Time) bool { return f.blocked }
	f.score = score.New(c)
	f.Tracker = New(Options{
		Kernel: f, Log: slog.New(slog.DiscardHandler), Flooded: func() bool { return false }, End: func(netip.Prefix) {},
		Blocked: func(netip.Prefix, time.Time) (*block.Entry, bool) { return &f.entry, f.blocked },
		Days:    func(netip.Addr, time.Time) int { return map[bool]int{true: 9}[on] },
		Blocks:  func(a netip.Addr, now time.Time) int { x, _ := f.score.Lookup(a, now); return x.Repeat },
		Prove: func(p netip.Prefix, now time.Time) {
			f.blocked = false
			f.score.Halve(p, now)
		},
	})
	return f
}

func (f *friend) event(k maillog.Kind) {
	f.next++
	user := f.next * 0x9e3779b97f4a7c15
	e := maillog.Event{Kind: k, Source: partner.Addr(), Time: f.now, Count: 1, User: user, Asked: user}
	if v, ok := f.score.Observe(&e, f.now); ok {
		f.blocked, f.until = true, v.Until
		f.score.Entered(&v)
		f.Consider(&f.entry, f.now)
	}
	f.Event(&e, k == maillog.UnknownRecipient, f.now)
}

func (f *friend) mail() {
	f.good++
	f.event(maillog.Delivered)
	f.event(maillog.Recipient)
}

// lives lets him do his work for some days, and returns how many guesses reached the mail server.
func (f *friend) lives(days int) int {
	for range 3 {
		for range 10 {
			f.mail()
			f.now = f.now.Add(144 * time.Minute)
		}
	}
	for end := f.now.AddDate(0, 0, days); f.now.Before(end); f.now = f.now.Add(time.Second) {
		if f.blocked && !f.now.Before(f.until) {
			f.blocked = false
		}
		f.Step(f.now)
		switch {
		case !f.blocked:
			f.guesses++
			f.event(maillog.UnknownRecipient)
		case f.open:
			f.taken = true
			f.mail()
		}
	}
	return f.guesses
}

// TestFriend: what parole gives to an attacker who plays by its rules stays small.
func TestFriend(t *testing.T) {
	const days = 28
	without := newFriend(false).lives(days)
	f := newFriend(true)
	with := f.lives(days)
	t.Logf("in %d days %d guesses without parole, %d with it, and %d messages", days, without, with, f.good)
	if without == 0 || with > without+20*days {
		t.Errorf("%d guesses with parole, %d without", with, without)
	}
}
