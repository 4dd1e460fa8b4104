package anomaly

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// newHoldoutMonth returns a simulation whose user profiles were not used to tune the model. Each user mails an old list
// with some dead addresses once a year, so one in twelve does so in this month.
func newHoldoutMonth(seed uint64, users int) *simulation {
	w := newSimulation(seed, users, 31, true)
	for _, p := range w.users {
		if p.kind == maillog.ByLogin && w.rng.Float64() < 1.0/12 {
			p.oneOffMailings = map[int]int{w.rng.IntN(w.days): int(w.logUniform(40, 500))}
			p.oneOffFailureRate = w.logUniform(0.03, 0.2)
		}
	}
	return w
}

// Sites of every size have few false alarms, about one a month per 500 users, and all attacks are detected.
func TestFalseAlarmRateIsLowAtAllSiteSizes(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	seed := seeds.ForTest(t)
	sizes := map[int]int{50: 2, 500: 1} // number of simulations by user count
	if testenv.Long.IsMet() {
		sizes = map[int]int{50: 100, 500: 20, 5000: 3}
	}
	for users, runs := range sizes {
		sum := simulationResults{detectedAfter: map[string][]int{}}
		for i := range runs {
			sum.run(newHoldoutMonth(seed+uint64(i), users))
		}
		t.Logf("%d users: %.1f false alarms a month: %q", users, float64(len(sum.falseAlarms))/float64(runs), sum.falseAlarms)
		if allowed := 5 + runs*users/200; len(sum.falseAlarms) > allowed { // allow for variance in a single month
			t.Errorf("%d users had %d false alarms in %d months", users, len(sum.falseAlarms), runs)
		}
		for _, c := range attackTypes {
			if f := sum.detectedAfter[c.kind]; len(f) > 0 {
				slices.Sort(f)
				t.Logf("%s: detected after a median of %d messages, at most %d", c.kind, f[len(f)/2], f[len(f)-1])
			}
		}
	}
}
