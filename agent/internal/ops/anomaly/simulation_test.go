package anomaly

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// attackTypes lists the simulated ways to abuse an account. Attacks from a new network must be detected within 50
// messages. The others show only in failed deliveries, which takes longer if few fail.
var attackTypes = []struct {
	kind        string
	maxMessages int // messages until detection
	percent     int // share of the cases for which that must hold
}{
	{"botnet", 50, 90},
	{"slow", 50, 90},
	{"one message", 2, 90},
	{"one provider", 100, 60}, // few of its messages fail; see limitations.md
	{"form", 150, 90},
	{"own computer", 150, 90},
	{"own program", 700, 90},
}

// simulationResults accumulates the alarms of one or more simulations.
type simulationResults struct {
	accounts      int
	falseAlarms   []string         // alarms about legitimate accounts
	detectedAfter map[string][]int // messages until detection, by type of attack
}

// Users and machines with random profiles send mail for a month. Hardly any legitimate account raises an alarm, and
// compromised accounts are detected.
func TestSimulatedAttacksAreDetectedWithFewFalseAlarms(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const seed = 1 // also in long runs, because the limits leave no room for the variance between samples
	runs := 1
	users := 80
	if testenv.Long.IsMet() {
		runs = 50
		users = 200
	}
	for _, holdout := range []bool{false, true} {
		sum := simulationResults{detectedAfter: map[string][]int{}}
		for i := range runs {
			sum.run(newSimulation(seed+uint64(i), users, 31, holdout))
		}
		t.Logf("%d false alarms in %d account-months", len(sum.falseAlarms), sum.accounts)
		if len(sum.falseAlarms) > max(4, 3*sum.accounts/100) { // allow for variance in a single simulation
			t.Errorf("too many false alarms: %q", sum.falseAlarms)
		}
		for _, c := range attackTypes {
			f := sum.detectedAfter[c.kind]
			slices.Sort(f)
			if len(f) == 0 {
				t.Fatalf("no account was compromised by %s", c.kind)
			}
			t.Logf("%s: %d accounts, detected after a median of %d messages, 90th percentile %d, maximum %d", c.kind, len(f), f[len(f)/2], f[len(f)*9/10], f[len(f)-1])
			if c.maxMessages > 50 && len(f) < 10 {
				continue // too few samples for a percentile
			}
			if f[len(f)*c.percent/100] > c.maxMessages {
				t.Errorf("%s was detected after %v messages, want at most %d in %d%%", c.kind, f, c.maxMessages, c.percent)
			}
		}
	}
}

const undetected = 9999 // message count that stands for an undetected attack

// run runs a simulation and records its alarms.
func (x *simulationResults) run(w *simulation) {
	b := New(Options{Seed: 1, Retention: 30 * 24 * time.Hour})
	w.scheduleAttacks()
	x.accounts += len(w.users)
	bad := map[*simUser]map[uint64]bool{}
	found := map[*simUser]bool{}
	for day := range w.days {
		for _, r := range w.simulateDay(day) {
			if r.isLogin {
				b.ObserveLogin(r.user.name, r.Client, r.Time)
				continue
			}
			if r.malicious {
				if bad[r.user] == nil {
					bad[r.user] = map[uint64]bool{}
				}
				bad[r.user][r.Message] = true
			}
			a, ok := b.ObserveDelivery(&r.Outgoing)
			switch n := len(bad[r.user]); {
			case !ok || found[r.user]:
			case n > 0:
				found[r.user] = true
				x.detectedAfter[r.user.attack.kind] = append(x.detectedAfter[r.user.attack.kind], n)
			default:
				x.falseAlarms = append(x.falseAlarms, r.user.role+": "+a.Text)
			}
		}
	}
	for p := range bad {
		if !found[p] {
			x.detectedAfter[p.attack.kind] = append(x.detectedAfter[p.attack.kind], undetected)
		}
	}
}

// scheduleAttacks compromises one account for each type of attack.
func (sim *simulation) scheduleAttacks() {
	left := sim.users
	for _, c := range attackTypes {
		for i, p := range left {
			if p.firstDay == 0 && p.kind != maillog.ByAddress && (c.kind == "form") == (p.kind == maillog.ByProgram) && p.attack == nil {
				sim.compromise(p, c.kind, 12+sim.rng.IntN(sim.days-14))
				left = slices.Concat(left[i+1:], left[:i])
				break
			}
		}
	}
}
