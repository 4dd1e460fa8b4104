package dnslist

import (
	"context"
	"net/netip"
	"sync"
	"time"
)

// This file asks about sources before their first connection is accepted.
//
// One packet is enough to cause such a question, and its address may be forged. So these questions may use only a part of a
// list's budget, do not count for suspending a list, and what they find is not remembered.

// beforeShare is the part of a list's daily budget for these questions: one in so many.
const beforeShare = 2

// before counts these questions to a list. The zone's lock guards it.
type before struct {
	day  int64  // since 1970, UTC
	used [2]int // IPv4, IPv6
}

// Before asks the lists about a source. It calls decided once, as soon as it is certain whether the points of all lists together
// reach enough, and at until at the latest. listed is true only if no list that has not answered yet could change the result.
// Suspended lists and those without budget are left out. The TTL of the Finding is that of the shortest listing; it may be
// shorter than usual.
//
// Before returns when all lists have answered, up to the engine's Timeout later.
func (e *Engine) Before(ctx context.Context, a netip.Addr, until time.Time, enough float64, decided func(f Finding, listed bool)) {
	a = a.Unmap().WithZone("")
	f := Finding{Source: a, TTL: ttlMost}
	if !e.askable(a) {
		decided(f, false)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, e.o.Timeout)
	defer cancel()
	type answer struct {
		z *zone
		outcome
	}
	zones := *e.zones.Load()
	answers := make(chan answer, len(zones))
	var all sync.WaitGroup
	defer all.Wait()
	var most, least float64 // points that the lists without an answer can still add
	waiting := 0
	for _, z := range zones {
		if !z.takeSpare(famOf(a)) {
			f.Unknown = append(f.Unknown, z.Name+": not asked")
			continue
		}
		m, l := z.span()
		most, least = most+m, least+l
		waiting++
		all.Go(func() { answers <- answer{z, z.about(ctx, a)} })
	}
	timer := time.NewTimer(until.Sub(e.o.Now()))
	defer timer.Stop()
	for waiting > 0 && f.Sum+least < enough && f.Sum+most >= enough {
		select {
		case <-timer.C:
			f.Unknown = append(f.Unknown, "no answer in time")
			decided(f, false)
			return
		case o := <-answers:
			waiting--
			m, l := o.z.span()
			switch {
			case o.reason != "":
				f.Unknown = append(f.Unknown, o.z.Name+": "+o.reason)
				most, least = most-m, least-l
			case o.err != nil:
				f.Unknown = append(f.Unknown, o.z.Name+": "+o.err.Words())
				most -= m // it may still speak for the source
			default:
				most, least = most-m, least-l
				f.add(o.z, o.outcome)
			}
		}
	}
	decided(f, f.Sum+least >= enough)
}

// span returns the most and the least points that a list can give a source: all codes against it, or the strongest one for it.
func (z *zone) span() (most, least float64) {
	for _, c := range z.Codes {
		most, least = most+max(0, c.Points), min(least, c.Points)
	}
	return most, least
}

// takeSpare reserves one of these questions. Half of the day's queries, and half of those at once, are kept for sources that did connect.
func (z *zone) takeSpare(fam int) bool {
	z.mu.Lock()
	defer z.mu.Unlock()
	if !z.hasSpareLocked(fam) {
		return false
	}
	z.before.used[fam]++
	return true
}

func (z *zone) hasSpareLocked(fam int) bool {
	now := z.e.o.Now()
	if day := now.Unix() / 86400; day != z.before.day {
		z.before = before{day: day}
	}
	n := z.before.used
	if z.fam[fam].state != OK || n[0]+n[1] >= z.Daily/beforeShare || fam == 1 && n[1] >= z.Daily/beforeShare/budget6Share {
		return false
	}
	if now.Unix()/86400 == z.day && z.used[0]+z.used[1] >= z.Daily {
		return false
	}
	burst := max(1, 2*z.Rate)
	tokens := burst
	if !z.filled.IsZero() {
		tokens = min(burst, z.tokens+max(0, now.Sub(z.filled).Seconds())*z.Rate)
	}
	return tokens-1 >= burst/2
}

// CanAsk says for which address families Before could reach enough points now, and why not if there is none.
func (e *Engine) CanAsk(enough float64) (v4, v6 bool, why string) {
	var most [2]float64
	for _, z := range *e.zones.Load() {
		best, _ := z.span()
		z.mu.Lock()
		for fam := range most {
			if z.hasSpareLocked(fam) {
				most[fam] += best
			} else if f := &z.fam[fam]; fam == 0 && best > 0 && why == "" {
				switch f.state {
				case New:
					why = z.Name + " is not tested yet"
				case Suspended:
					why = z.Name + " is suspended: " + f.reason
				default:
					why = z.Name + " has no queries left for it"
				}
			}
		}
		z.mu.Unlock()
	}
	if v4, v6 = most[0] >= enough, most[1] >= enough; v4 || v6 {
		why = ""
	}
	return v4, v6, why
}

// Stands says whether a finding is still valid: none of the lists behind it was suspended since.
func (e *Engine) Stands(f *Finding) bool {
	for _, l := range f.Listings {
		for _, z := range *e.zones.Load() {
			if l.Points > 0 && z.Name == l.Zone {
				z.mu.Lock()
				off := z.fam[famOf(f.Source)].state == Suspended
				z.mu.Unlock()
				if off {
					return false
				}
			}
		}
	}
	return true
}

// Reach returns how many points all these lists together can give a source.
func Reach(lists []List) (points float64) {
	for i := range lists {
		best, _ := (&zone{List: lists[i]}).span()
		points += best
	}
	return points
}
