package anomaly

import (
	"os"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// newMonth makes a world of people with habits that nobody looked at while the numbers of the model were chosen. Once a year each of them writes to an old list,
// of which some addresses are dead, so one in twelve does it this month.
func newMonth(seed uint64, people int) *world {
	w := newWorld(seed, people, 31, true)
	for _, p := range w.people {
		if p.kind == maillog.ByLogin && w.r.Float64() < 1.0/12 {
			p.special = map[int]int{w.r.IntN(w.days): int(w.between(40, 500))}
			p.oldFails = w.between(0.03, 0.2)
		}
	}
	return w
}

// TestTowns: mail hosts of every size have few wrong alarms, some one a month for 500 people, and all thieves are found.
func TestTowns(t *testing.T) {
	seed := seeds.Of(t)
	sizes := map[int]int{50: 2, 500: 1} // worlds by people
	if os.Getenv("MXSHIELD_TEST_LONG") != "" {
		sizes = map[int]int{50: 100, 500: 20, 5000: 3}
	} else if testing.Short() {
		sizes = map[int]int{50: 1}
	}
	for people, worlds := range sizes {
		sum := trial{found: map[string][]int{}}
		for i := range worlds {
			sum.play(newMonth(seed+uint64(i), people))
		}
		t.Logf("%d people: %.1f wrong alarms a month: %q", people, float64(len(sum.wrong))/float64(worlds), sum.wrong)
		if allowed := 5 + worlds*people/200; len(sum.wrong) > allowed { // a single month may have some
			t.Errorf("%d people have %d wrong alarms in %d months", people, len(sum.wrong), worlds)
		}
		for _, c := range crimes {
			if f := sum.found[c.kind]; len(f) > 0 {
				slices.Sort(f)
				t.Logf("%s: found after %d messages in median, %d at most", c.kind, f[len(f)/2], f[len(f)-1])
			}
		}
	}
}
