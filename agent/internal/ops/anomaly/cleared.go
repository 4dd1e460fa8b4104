package anomaly

import (
	"math"
	"time"
)

// Clear ends the alarm about an account, because somebody has looked at it. If it was the owner, what led to the alarm becomes his habit at once. Else
// the networks from which the account was used since then are not his. It reports whether there was an alarm.
func (b *Detector) Clear(at time.Time, owner bool, names ...string) (was bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := uint32(at.Unix())
	for _, key := range b.keys(names) {
		s := b.alarmed(key, now)
		if s == nil {
			continue
		}
		was = true
		if x := b.suspects[key]; owner {
			if x == nil {
				x = &suspect{}
			}
			h := x.habits(&s.Today)
			s.Past[now/b.span%periods].add(&h)
			for _, to := range x.to {
				b.written.add(to, uint16(now/day))
			}
		} else {
			a := b.people.find(key)
			a.homes.forgetSince(uint16(s.Alarmed / day))
			a.tools.forget(0, uint16(s.Alarmed/day))
		}
		s.Today, s.Points, s.Alarmed = habits{}, [signCount]float32{}, 0
		delete(b.suspects, key)
		b.people.urgent(key)
	}
	return was
}

// habits returns what an account did since it became a suspect. After a restart only today is known.
func (x *suspect) habits(today *habits) habits {
	h := *today
	if x.readers == 0 {
		return h
	}
	h.Tallies[stranger], h.Tallies[failed] = shareOf(x.strange, x.readers), shareOf(x.failed, x.results)
	h.Busiest = max(h.Busiest, x.hour)
	return h
}

// shareOf makes a tally of numbers that may be too large for one.
func shareOf(is, of int) tally {
	if of > math.MaxUint8 {
		is, of = (is*math.MaxUint8+of-1)/of, math.MaxUint8
	}
	return tally{uint8(of), uint8(is)}
}
