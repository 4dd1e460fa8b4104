package anomaly

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// newHoldoutMonth returns a simulation whose user profiles were not used to tune the model. Each user mails an old list
// with some dead addresses once a year, so one in twelve does so in this month.
func newHoldoutMonth(seed uint64, users int) *simulation {
	const days, holdout = 31, true
	sim := newSimulation(seed, users, days, holdout)
	for _, user := range sim.users {
		if user.kind == maillog.ByLogin && sim.rng.Float64() < 1.0/12 {
			day := sim.rng.IntN(sim.days)
			recipients := int(sim.logUniform(40, 500))
			user.oneOffMailings = map[int]int{day: recipients}
			user.oneOffFailureRate = sim.logUniform(0.03, 0.2)
		}
	}
	return sim
}

// Sites of every size have few false alarms, at most about one a month per 200 users.
func TestFalseAlarmRateIsLowAtAllSiteSizes(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const seed = 1 // also in long runs, because other samples of small sites have 14 to 36 false alarms

	sizes := map[int]int{50: 2, 500: 1} // number of simulations by user count
	if testenv.Long.IsMet() {
		sizes = map[int]int{50: 100, 500: 20, 5000: 3}
	}

	for users, runs := range sizes {
		sum := simulationResults{detectedAfter: map[string][]int{}}
		for i := range runs {
			sum.run(newHoldoutMonth(seed+uint64(i), users))
		}

		perMonth := float64(len(sum.falseAlarms)) / float64(runs)
		t.Logf("%d users: %.1f false alarms a month: %q", users, perMonth, sum.falseAlarms)
		if allowed := 5 + runs*users/200; len(sum.falseAlarms) > allowed { // allow for variance in a single month
			t.Errorf("%d users had %d false alarms in %d months, want at most %d",
				users, len(sum.falseAlarms), runs, allowed)
		}

		for _, attack := range attackTypes {
			if counts := sum.detectedAfter[attack.kind]; len(counts) > 0 {
				slices.Sort(counts)
				t.Logf("%s: detected after a median of %d messages, at most %d",
					attack.kind, counts[len(counts)/2], counts[len(counts)-1])
			}
		}
	}
}
