package flood

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
)

// day is an ordinary Monday of a mail host, beginning at midnight. It has all that ever looked like a flood.
type day struct {
	*world
	size  float64 // of the traffic; 1 is right for 100 processes
	known int
}

const (
	minute = 60
	hour   = 60 * minute
)

func newDay(room int, size float64) *day { return &day{world: newWorld(room, 0.05), size: size} }

func (d *day) within(from, seconds float64) bool { return d.now >= from && d.now < from+seconds }

// mail comes so often a second, on a day of size 1.
func (d *day) mail(perSecond, strangers, work float64) {
	for n := perSecond * d.size * d.tick; n > 0 && d.r.Float64() < n; n-- {
		// Most sessions are short; some clients are slow.
		c := call{session: session{d.r.Float64() < strangers, work, min(math.Exp(d.r.NormFloat64()*1.2-1), 60)}, at: d.now, since: d.now}
		if !c.stranger {
			d.known++
			c.number = d.known
		}
		d.calls = append(d.calls, c)
	}
}

func (d *day) step() {
	usual := 2 + 3*math.Sin(math.Pi*min(max(d.now/hour-7, 0), 12)/12)
	if d.within(8*hour, hour) { // Monday morning
		usual = 15
	}
	d.mail(usual, 0.7, 0.01)
	if d.within(6*hour, 10*minute) || d.within(10*hour, 10*minute) { // newsletters
		d.mail(30, 0, 0.01)
	}
	if d.within(14*hour, 5*minute) { // of a big sender who is new, from 50 addresses
		d.mail(25, 1, 0.01)
	}
	if d.within(11*hour, 10) || d.within(3.1*hour, 10) { // a mailing list's members call back
		d.mail(40, 1, 0.01)
	}

	// A backup at night, and a build by day, leave the mail server little of the processors. Then it forks slowly.
	d.forks, d.cores = 100*max(1, d.size), 2*max(1, d.size)
	if d.within(3*hour, hour) || d.within(12*hour, hour) {
		d.forks, d.cores = 5*max(1, d.size), 0.3*max(1, d.size)
	}
	d.stalled = d.within(9.2*hour, 30) || d.within(12.5*hour, 30) || d.within(16*hour, 30)
	for _, at := range []float64{8.7 * hour, 12.7 * hour, 18 * hour} {
		if d.within(at, d.tick) { // a reload: who has a session keeps his process
			d.processes = float64(len(d.served))
		}
	}
	// A restart ends all sessions. For three seconds connections wait.
	if d.down = d.within(8.5*hour, 3) || d.within(12.2*hour, 3); d.down {
		d.served, d.processes = nil, 0
	}
	d.world.step()
}

// TestOrdinaryDay: there is no flood all day, and with too few processes only when they have run out. It brings known senders forward.
func TestOrdinaryDay(t *testing.T) {
	for _, c := range []struct {
		room   int
		size   float64
		floods bool
	}{{10, 0.1, false}, {30, 0.3, false}, {100, 1, false}, {1000, 2, false}, {10, 0.4, true}, {40, 1.6, true}} {
		for _, limit := range []int{c.room, 0} {
			t.Run(fmt.Sprintf("%d processes, traffic %g, limit %d", c.room, c.size, limit), func(t *testing.T) {
				t.Parallel()
				d := newDay(c.room, c.size)
				d.watch.Limit = limit
				if floods := d.pass(t); (floods > 0) != c.floods {
					t.Errorf("%d floods", floods)
				}
				if !c.floods {
					return
				}
				same := newDay(c.room, c.size)
				same.off = true
				same.pass(t)
				sooner, later, gained := 0, 0, 0.
				for number, took := range d.took {
					without := same.took[number]
					gained += without - took
					switch {
					case took > without+1:
						later++
					case took < without-1:
						sooner++
					}
				}
				t.Logf("%d known senders were done sooner than without limits.flood, %d later; they gained %.0f s in all", sooner, later, gained)
				if sooner < later || gained < 0 {
					t.Error("known senders suffer")
				}
			})
		}
	}
}

// pass lets the day pass, and returns how many floods there were.
func (d *day) pass(t *testing.T) (floods int) {
	for was := false; d.now < 24*hour; was = d.state.On() {
		d.step()
		if !d.state.On() || was {
			continue
		}
		if floods++; len(d.served)+len(d.waiting) < d.room*3/4 {
			t.Errorf("a flood at %s: %d are served, %d wait", d.time().Format("15:04:05"), len(d.served), len(d.waiting))
		}
	}
	slowest := slices.Max(slices.Collect(maps.Values(d.took)))
	t.Logf("%d floods; the slowest of %d known senders took %.1f s; %d strangers had to come again", floods, d.known, slowest, d.sent)
	return floods
}
