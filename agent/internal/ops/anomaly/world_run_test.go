package anomaly

import (
	"os"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// crimes are the ways in which accounts are hacked in a world. Those with a new network must be found within 50 messages. The others show
// only in what fails, and that takes some more if little does.
var crimes = []struct {
	kind   string
	within int // messages, in nine of ten cases
}{
	{"botnet", 50}, {"slow", 50}, {"one message", 2}, {"one provider", 100}, {"form", 150}, {"own computer", 150}, {"own program", 700},
}

// A trial is what became of a world.
type trial struct {
	accounts int
	wrong    []string         // alarms about honest accounts
	found    map[string][]int // after how many messages, by kind of attack
}

// TestHabits: people and machines with random habits live for a month. Hardly anybody honest is suspected, and hacked accounts are found.
func TestHabits(t *testing.T) {
	seed, worlds, people := seeds.Of(t), 1, 80
	if os.Getenv("MXSHIELD_TEST_LONG") != "" {
		worlds, people = 50, 200
	}
	for _, others := range []bool{false, true} {
		sum := trial{found: map[string][]int{}}
		for i := range worlds {
			sum.play(newWorld(seed+uint64(i), people, 31, others))
		}
		t.Logf("%d wrong alarms in %d months of accounts", len(sum.wrong), sum.accounts)
		if len(sum.wrong) > max(4, 3*sum.accounts/100) { // a single world may have some
			t.Errorf("too many: %q", sum.wrong)
		}
		for _, c := range crimes {
			f := sum.found[c.kind]
			slices.Sort(f)
			if len(f) == 0 {
				t.Fatalf("nobody was hacked by %s", c.kind)
			}
			t.Logf("%s: %d accounts, found after %d messages in median, %d in nine of ten cases, %d at most", c.kind, len(f), f[len(f)/2], f[len(f)*9/10], f[len(f)-1])
			if c.within > 50 && len(f) < 10 {
				continue // one account may be the tenth
			}
			if f[len(f)*9/10] > c.within {
				t.Errorf("%s is found after %v messages", c.kind, f)
			}
		}
	}
}

const never = 9999 // messages after which nobody was suspected

// play lets a world live and notes the alarms.
func (x *trial) play(w *world) {
	b := New(Options{Seed: 1, Keep: 30 * 24 * time.Hour})
	w.crime()
	x.accounts += len(w.people)
	bad, found := map[*someone]map[uint64]bool{}, map[*someone]bool{}
	for day := range w.days {
		for _, r := range w.live(day) {
			if r.login {
				b.Login(r.who.name, r.Client, r.Time)
				continue
			}
			if r.evil {
				if bad[r.who] == nil {
					bad[r.who] = map[uint64]bool{}
				}
				bad[r.who][r.Message] = true
			}
			a, ok := b.Sent(&r.Outgoing)
			switch n := len(bad[r.who]); {
			case !ok || found[r.who]:
			case n > 0:
				found[r.who] = true
				x.found[r.who.attack.kind] = append(x.found[r.who.attack.kind], n)
			default:
				x.wrong = append(x.wrong, r.who.habit+": "+a.Text)
			}
		}
	}
	for p := range bad {
		if !found[p] {
			x.found[p.attack.kind] = append(x.found[p.attack.kind], never)
		}
	}
}

// crime has one account hacked in each way.
func (w *world) crime() {
	left := w.people
	for _, c := range crimes {
		for i, p := range left {
			if p.starts == 0 && p.kind != maillog.ByAddress && (c.kind == "form") == (p.kind == maillog.ByProgram) && p.attack == nil {
				w.hack(p, c.kind, 12+w.r.IntN(w.days-14))
				left = slices.Concat(left[i+1:], left[:i])
				break
			}
		}
	}
}
