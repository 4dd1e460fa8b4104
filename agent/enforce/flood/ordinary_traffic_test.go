package flood

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// daySim simulates an ordinary Monday on a mail host, starting at midnight. It includes every legitimate pattern that
// has been mistaken for a flood.
type daySim struct {
	*simulation
	scale      float64 // traffic scale; 1 suits a server with 100 processes
	knownCount int
}

const (
	minute = 60
	hour   = 60 * minute
)

func newDaySim(processLimit int, scale float64) *daySim {
	const tick = 0.05 // seconds
	return &daySim{simulation: newSimulation(processLimit, tick), scale: scale}
}

// within reports whether the time of day is in the period that starts at from.
func (d *daySim) within(from, seconds float64) bool { return d.now >= from && d.now < from+seconds }

// addTraffic adds one tick of clients that arrive at perSecond, multiplied by the traffic scale. unknown is the
// fraction of them that are no known senders.
func (d *daySim) addTraffic(perSecond, unknown float64) {
	// A fraction of a client arrives with that probability.
	for n := perSecond * d.scale * d.tick; n > 0 && d.rng.Float64() < n; n-- {
		// Most sessions are short, but some clients are slow.
		c := connAttempt{priority: bpf.PriorityNormal}
		c.unknown = d.rng.Float64() < unknown
		c.cpuTime = 0.01
		c.clientTime = min(math.Exp(d.rng.NormFloat64()*1.2-1), 60) // log-normal, with a median of 0.4 s
		if !c.unknown {
			d.knownCount++
			c.id = d.knownCount
		}
		d.connect(c, 0)
	}
}

// step simulates one tick of the day's events.
func (d *daySim) step() {
	const allKnown, mostlyUnknown, allUnknown = 0, 0.7, 1

	// Two clients a second arrive at night. From 7:00 to 19:00, that rises to five and falls again.
	hoursOfDaytime := min(max(d.now/hour-7, 0), 12)
	usual := 2 + 3*math.Sin(math.Pi*hoursOfDaytime/12)
	if d.within(8*hour, hour) { // Monday morning peak
		usual = 15
	}
	d.addTraffic(usual, mostlyUnknown)
	if d.within(6*hour, 10*minute) || d.within(10*hour, 10*minute) { // newsletters from known senders
		d.addTraffic(30, allKnown)
	}
	if d.within(14*hour, 5*minute) { // a large new sender with 50 addresses
		d.addTraffic(25, allUnknown)
	}
	// The recipients of a mailing list make sender verification callouts.
	if d.within(11*hour, 10) || d.within(3.1*hour, 10) {
		d.addTraffic(40, allUnknown)
	}

	// A nightly backup and a daytime build leave the mail server little CPU time, so that it forks slowly.
	d.forkRate = 100 * max(1, d.scale)
	d.cores = 2 * max(1, d.scale)
	if d.within(3*hour, hour) || d.within(12*hour, hour) {
		d.forkRate = 5 * max(1, d.scale)
		d.cores = 0.3 * max(1, d.scale)
	}

	// The server hangs three times, and is reloaded three times.
	d.hung = d.within(9.2*hour, 30) || d.within(12.5*hour, 30) || d.within(16*hour, 30)
	for _, at := range []float64{8.7 * hour, 12.7 * hour, 18 * hour} {
		if d.within(at, d.tick) { // a reload keeps only the processes that have a session
			d.processes = float64(len(d.served))
		}
	}

	// A restart ends all sessions, and new connections queue for three seconds.
	d.down = d.within(8.5*hour, 3) || d.within(12.2*hour, 3)
	if d.down {
		d.served = nil
		d.processes = 0
	}

	d.simulation.step()
}

// An ordinary day triggers no flood. A server with too few processes triggers one only when they are exhausted, and
// known senders then benefit from it.
func TestOrdinaryTrafficIsNotDetectedAsFlood(t *testing.T) {
	for _, tt := range []struct {
		processLimit int
		size         float64 // scale of the traffic
		floods       bool
	}{
		{10, 0.1, false},
		{30, 0.3, false},
		{100, 1, false},
		{1000, 2, false},
		{10, 0.5, true},
		{40, 1.6, true},
	} {
		for _, limit := range []int{tt.processLimit, 0} { // with 0, the agent does not know the limit
			name := fmt.Sprintf("%d processes, traffic %g, limit %d", tt.processLimit, tt.size, limit)
			t.Run(name, func(t *testing.T) {
				if tt.processLimit != 30 {
					testenv.Require(t, testenv.Slow)
				}
				t.Parallel()

				day := newDaySim(tt.processLimit, tt.size)
				day.detector.ProcessLimit = limit
				floods := day.run(t)
				if (floods > 0) != tt.floods {
					t.Errorf("the day had %d floods; want any: %t", floods, tt.floods)
				}

				if tt.floods {
					uncontrolled := newDaySim(tt.processLimit, tt.size)
					uncontrolled.disabled = true
					uncontrolled.run(t)
					checkKnownSendersGain(t, day, uncontrolled)
				}
			})
		}
	}
}

// checkKnownSendersGain checks that known senders were faster on a day with flood control than on the same day without.
func checkKnownSendersGain(t *testing.T, with, without *daySim) {
	t.Helper()
	var sooner, later int
	var gained float64
	for id, took := range with.latency {
		tookWithout := without.latency[id]
		gained += tookWithout - took
		switch {
		case took > tookWithout+1:
			later++
		case took < tookWithout-1:
			sooner++
		}
	}

	t.Logf("flood control made %d known senders faster and %d slower; they gained %.0f s in all", sooner, later, gained)
	if sooner < later {
		t.Errorf("flood control made %d known senders slower, want at most the %d that it made faster", later, sooner)
	}
	if gained < 0 {
		t.Errorf("flood control cost the known senders %.0f s in all, want a gain", -gained)
	}
}

// run simulates the whole day and returns the number of floods.
func (d *daySim) run(t *testing.T) (floods int) {
	for d.now < 24*hour {
		wasActive := d.state.Active()
		d.step()
		if wasActive || !d.state.Active() {
			continue
		}

		// A flood may begin only if clients fill three quarters of the processes.
		floods++
		if len(d.served)+len(d.waiting) < d.processLimit*3/4 {
			t.Errorf("a flood began at %s with %d served and %d waiting clients, want at least %d in all",
				d.time().Format(time.TimeOnly), len(d.served), len(d.waiting), d.processLimit*3/4)
		}
	}

	slowest := slices.Max(slices.Collect(maps.Values(d.latency)))
	t.Logf("%d floods; the slowest of %d known senders took %.1f s; %d unknown clients had to retry",
		floods, d.knownCount, slowest, d.evictedCount)
	return floods
}
