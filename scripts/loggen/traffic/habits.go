package traffic

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// HabitOptions choose a log of hosts with random habits.
type HabitOptions struct {
	Seed uint64
	Days int // how long the log is, 1 to 28
}

// A habit is a kind of host. Only the ranges are written down here: each host draws its own rates, shares and gaps.
type habit struct {
	kind     string
	attacker bool
	hosts    int // about how many in a log
	// start makes one party of this kind, which may be several hosts.
	start func(s *site, kind string)
}

func allHabits() []habit {
	return slices.Concat(senderHabits, peopleHabits, guesserHabits, spammerHabits, laterHabits, clientHabits)
}

// Habits makes a log in which nobody was written down line by line: how much a host sends, to how many people, how many of them are
// gone, how fast it tries again and who else is behind its address are drawn from wide ranges, as are the habits of the site itself.
// Rules that were tuned on the hosts of New can be judged by it.
func Habits(o HabitOptions) (*Log, error) {
	if o.Days < 1 || o.Days > 28 {
		return nil, fmt.Errorf("%d days: need 1 to 28", o.Days)
	}
	s := newSite(o)
	for _, h := range allHabits() {
		for first := len(s.hosts); len(s.hosts)-first < h.hosts; {
			s.attackers = h.attacker
			h.start(s, h.kind)
		}
	}
	// Who would have come after the end is nobody.
	s.hosts = slices.DeleteFunc(s.hosts, func(h *Host) bool { return !h.seen })
	return s.log(), nil
}

// ---- dice

// between draws from a range so that each order of magnitude is as likely as the next one.
func (m *maker) between(low, high float64) float64 {
	return low * math.Pow(high/low, m.rnd.Float64())
}

// some is between for whole numbers.
func (m *maker) some(low, high int) int {
	return min(high, int(m.between(float64(low), float64(high)+1)))
}

func (m *maker) span(low, high time.Duration) time.Duration {
	return time.Duration(m.between(float64(low), float64(high)))
}

// odds is true in a share p of all cases.
func (m *maker) odds(p float64) bool { return m.rnd.Float64() < p }

// pause waits as long as one waits for the next of many independent things that come once in d.
func (w *who) pause(d time.Duration) {
	w.at += time.Duration(min(10, w.m.rnd.ExpFloat64()) * float64(d))
}

func pick[T any](rnd *rand.Rand, from []T) T { return from[rnd.IntN(len(from))] }
