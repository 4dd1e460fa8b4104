package anomaly

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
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
	{"one provider", 100, 60}, // few of its messages fail; see abuse.md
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

	// With holdout, the users have profiles on which the model was not tuned.
	for _, holdout := range []bool{false, true} {
		sum := simulationResults{detectedAfter: map[string][]int{}}
		for i := range runs {
			sum.run(newSimulation(seed+uint64(i), users, 31, holdout))
		}

		t.Logf("%d false alarms in %d account-months", len(sum.falseAlarms), sum.accounts)
		// The limit is 3% of the accounts, and allows for variance in a single simulation.
		if allowed := max(4, 3*sum.accounts/100); len(sum.falseAlarms) > allowed {
			t.Errorf("false alarms = %q, want at most %d", sum.falseAlarms, allowed)
		}

		for _, attack := range attackTypes {
			counts := sum.detectedAfter[attack.kind]
			slices.Sort(counts)
			if len(counts) == 0 {
				t.Fatalf("no account was compromised by %s", attack.kind)
			}
			t.Logf("%s: %d accounts, detected after a median of %d messages, 90th percentile %d, maximum %d",
				attack.kind, len(counts), counts[len(counts)/2], counts[len(counts)*9/10], counts[len(counts)-1])
			if attack.maxMessages > 50 && len(counts) < 10 {
				continue // too few samples for a percentile
			}
			percentile := counts[len(counts)*attack.percent/100]
			if percentile > attack.maxMessages {
				t.Errorf("%s was detected after %v messages, want at most %d in %d%%",
					attack.kind, counts, attack.maxMessages, attack.percent)
			}
		}
	}
}

const undetected = 9999 // message count that stands for an undetected attack

// run runs a simulation and records its alarms.
func (res *simulationResults) run(sim *simulation) {
	detector := New(Options{Seed: 1, Retention: 30 * 24 * time.Hour})
	sim.scheduleAttacks()
	res.accounts += len(sim.users)

	spamByUser := map[*simUser]map[uint64]bool{}
	found := map[*simUser]bool{}
	for day := range sim.days {
		for _, record := range sim.simulateDay(day) {
			if record.isLogin {
				detector.ObserveLogin(record.user.name, record.Client, record.Time)
				continue
			}

			if record.malicious {
				if spamByUser[record.user] == nil {
					spamByUser[record.user] = map[uint64]bool{}
				}
				spamByUser[record.user][record.Message] = true
			}
			alarm, ok := detector.ObserveDelivery(&record.Outgoing)
			switch spam := len(spamByUser[record.user]); {
			case !ok || found[record.user]: // no new alarm
			case spam > 0:
				found[record.user] = true
				kind := record.user.attack.kind
				res.detectedAfter[kind] = append(res.detectedAfter[kind], spam)
			default:
				res.falseAlarms = append(res.falseAlarms, record.user.role+": "+alarm.Text)
			}
		}
	}

	for user := range spamByUser {
		if !found[user] {
			res.detectedAfter[user.attack.kind] = append(res.detectedAfter[user.attack.kind], undetected)
		}
	}
}

// scheduleAttacks compromises one account for each type of attack.
func (sim *simulation) scheduleAttacks() {
	left := sim.users
	for _, attack := range attackTypes {
		for i, user := range left {
			isFree := user.firstDay == 0 && user.attack == nil
			fitsAttack := user.kind != maillog.ByAddress && (attack.kind == "form") == (user.kind == maillog.ByProgram)
			if isFree && fitsAttack {
				day := baselineDays + sim.rng.IntN(sim.days-baselineDays-2) // an attack lasts two days
				sim.compromise(user, attack.kind, day)
				left = slices.Concat(left[i+1:], left[:i])
				break
			}
		}
	}
}
