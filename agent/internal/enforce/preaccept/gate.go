package preaccept

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// A holdGate decides whether first SYNs may be held, by counting them. Anybody can forge a SYN, so there are limits. The kernel
// holds no more than budget a second. If more than half of that comes for half a minute, it is a flood, and holding pauses for
// a minute. Each further pause is twice as long, up to an hour. And in a day no more SYNs are held than the kernel can remember
// (bpf.DailyHolds at once, and as many over the day), so that no source is held twice in a day.
//
// Its user must hold a lock.
type holdGate struct {
	budget float64 // first SYNs a second
	at     time.Time
	flood  float64 // rises by one for each SYN, and falls by half the budget each second
	day    float64 // how many SYNs may still be held today
	spent  bool    // day was used up, and is not yet back at dayAgain
	closed time.Time
	pause  time.Duration
	news   bool // a SYN was held since the last save
}

const (
	floodSeconds = 15 // flood may rise to so many times the budget, which takes half a minute if SYNs use up the whole budget
	pauseFirst   = time.Minute
	pauseMost    = time.Hour
	dayAgain     = bpf.DailyHolds / 100 // after the day's limit was reached, holding starts again with so many
)

func newHoldGate(budget int, now time.Time) holdGate {
	return holdGate{budget: float64(budget), at: now, day: bpf.DailyHolds}
}

func (g *holdGate) setBudget(budget int, now time.Time) {
	g.pass(now)
	g.budget = float64(budget)
	g.flood = min(g.flood, floodSeconds*g.budget) // the new budget alone must not look like a flood
}

// keptGate is the state of a gate in the state file. Floods are not stored.
type keptGate struct {
	At     time.Time     `json:"at"`
	Day    float64       `json:"day"` // how many SYNs may still be held
	Closed time.Time     `json:"closed"`
	Pause  time.Duration `json:"pause"`
}

func (g *holdGate) save() []byte {
	b, err := json.Marshal(keptGate{g.at.UTC().Round(0), g.day, g.closed.UTC().Round(0), g.pause})
	if err != nil {
		return nil
	}
	g.news = false
	return b
}

// load continues with a saved gate. It ignores a state that is impossible or cannot be read.
func (g *holdGate) load(saved []byte, now time.Time) {
	var k keptGate
	if json.Unmarshal(saved, &k) != nil || k.Day < 0 || k.Day > bpf.DailyHolds || k.Pause < 0 || k.Pause > pauseMost {
		return
	}
	g.at, g.day, g.closed, g.pause = k.At, k.Day, k.Closed, k.Pause
	g.spent = g.day < dayAgain
	for range 24 { // after a day the gate is full again, and pass counts at most an hour
		if !g.at.Add(time.Hour).Before(now) {
			break
		}
		g.pass(g.at.Add(time.Hour))
	}
	g.pass(now)
}

func (g *holdGate) pass(now time.Time) {
	// If the clock was set, at most an hour counts.
	s := min(max(0, now.Sub(g.at).Seconds()), 3600)
	g.at = now
	g.flood = max(0, g.flood-s*g.budget/2)
	g.day = min(bpf.DailyHolds, g.day+s*bpf.DailyHolds/86400)
	if g.day >= dayAgain {
		g.spent = false
	}
	if now.Sub(g.closed) > pauseMost {
		g.pause = 0 // the last flood was long ago
	}
}

// held counts a SYN. It reports whether this closes the gate.
func (g *holdGate) held(now time.Time) (closes bool) {
	g.pass(now)
	g.flood++
	g.day--
	g.news = true
	if g.day < 1 && !g.spent {
		g.spent, closes = true, true
	}
	if g.flood > floodSeconds*g.budget {
		g.pause = min(pauseMost, max(pauseFirst, 2*g.pause))
		g.flood, g.closed, closes = 0, now.Add(g.pause), true
	}
	return closes
}

// open returns why no SYNs may be held now, or "" if they may.
func (g *holdGate) open(now time.Time) (why string) {
	g.pass(now)
	switch left := g.closed.Sub(now); {
	case left > 0 && left <= pauseMost:
		return fmt.Sprintf("a flood of new sources, %.0f a second and more; it is tried again at %s", g.budget/2, control.LocalTime(g.closed))
	case g.spent:
		return fmt.Sprintf("%d sources were held, which is enough for a day", bpf.DailyHolds)
	}
	return ""
}
