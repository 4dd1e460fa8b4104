package flood

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/mxshield/mxshield/bpf"
)

var (
	idleBot       = simSession{unknown: true, cpuTime: 0.003, clientTime: 300, silent: true}
	drippingBot   = simSession{unknown: true, cpuTime: 0.003, clientTime: 3600, dataRate: 6}
	dictionaryBot = simSession{unknown: true, cpuTime: 0.006, clientTime: 2}
	cpuBoundBot   = simSession{unknown: true, cpuTime: 0.006, clientTime: 0.01}
)

// A simFlood is an attack by bots that give up a connection attempt after 30 seconds, and then start the next.
type simFlood struct {
	bot        simSession
	concurrent int
	sources    int     // number of addresses that take turns; 0 if none is used twice
	named      float64 // fraction of the bots that have a mail server's name
	postscreen bool
	duration   float64
}

// A simResult holds the percentages of the legitimate messages that were delivered at the first attempt.
type simResult struct {
	known, named, unnamed float64
	halfBlockedAt         float64 // time at which half of the sources were blocked; 0 if they never were
	floodEndedAt          float64 // last time at which flood mode ended
	botSessions           int
}

// run simulates the flood and the minute after it.
func (f simFlood) run() (result simResult) {
	sim := newSimulation(100, 0.05)
	sim.detector.ProcessLimit = 100
	if f.postscreen {
		sim.rejectsExcess = true
		sim.greetWait = 6
		sim.detector.RejectsExcess = true
		sim.detector.Screens = true
	}

	// A bot starts its next attempt when the last has ended. Two stalls get its source blocked.
	points := map[int]int{} // by source
	attempts, blocked := 0, 0
	startBot := func(delay float64) {
		attempts++
		source := attempts
		if f.sources > 0 {
			source = 1 + attempts%f.sources
		}

		c := connAttempt{
			simSession: f.bot,
			priority:   bpf.PriorityNormal,
			synTimes:   linearSYNs,
			timeout:    30,
			id:         -source,
		}
		c.clientTime *= 0.5 + sim.rng.Float64()
		c.blocked = points[source] >= 100
		if points[source] > 0 {
			c.priority = bpf.PriorityLow
		} else if rand.New(rand.NewPCG(uint64(source), 7)).Float64() < f.named {
			c.priority = bpf.PriorityHigh
		}
		sim.connect(c, delay)
	}

	// Legitimate attempts have their kind plus one as their ID, and bots their negated source.
	var sent, delivered [3]float64
	sim.onEnd = func(c *connAttempt, outcome simOutcome) {
		if c.id > 0 {
			if outcome == completed {
				delivered[c.id-1]++
			}
			return
		}

		if outcome == completed || outcome == closedAsStalled {
			result.botSessions++
		}
		if outcome == closedAsStalled {
			points[-c.id] += 60
			if points[-c.id] == 120 {
				blocked++
			}
		}
		if outcome == rejected {
			startBot(5)
		} else {
			startBot(0)
		}
	}

	for range f.concurrent {
		startBot(3 * sim.rng.Float64())
	}
	for sim.now < f.duration+60 {
		if sim.now < f.duration-35 && sim.rng.Float64() < 3*sim.tick {
			kind := sim.rng.IntN(3)
			sent[kind]++
			sim.connect(legitimateAttempt(sim.rng, kind), 0)
		}

		wasActive := sim.state.Active()
		sim.step()
		if wasActive && !sim.state.Active() {
			result.floodEndedAt = sim.now
		}
		if result.halfBlockedAt == 0 && f.sources > 0 && 2*blocked >= f.sources {
			result.halfBlockedAt = sim.now
		}
		if sim.now >= f.duration && sim.now < f.duration+sim.tick {
			clear(sim.attempts)
			sim.served = nil
			sim.waiting = nil
		}
	}

	result.known = 100 * delivered[0] / sent[0]
	result.named = 100 * delivered[1] / sent[1]
	result.unnamed = 100 * delivered[2] / sent[2]
	return result
}

// legitimateAttempt returns a known sender (kind 0), or a first-time sender with (1) or without (2) a mail server's
// name.
func legitimateAttempt(r *rand.Rand, kind int) connAttempt {
	c := connAttempt{simSession: simSession{unknown: kind > 0, cpuTime: 0.01, clientTime: 1}, timeout: 30, id: 1 + kind}
	c.priority = []bpf.Priority{bpf.PriorityNormal, bpf.PriorityHighest, bpf.PriorityNormal}[kind]

	switch r.IntN(20) {
	case 0: // a pause between two commands
		c.clientTime = 6
	case 1: // a large message on a slow line
		c.clientTime = 12
		c.dataRate = 2000
	}
	return c
}

// In floods of minutes, known senders and mail servers are served, other senders keep a share, and flood mode ends.
func TestLegitimateMailIsDeliveredInSustainedFloods(t *testing.T) {
	for name, tt := range map[string]struct {
		flood       simFlood
		wantUnnamed float64
	}{
		"idle":                   {simFlood{bot: idleBot, concurrent: 300, named: 0.02}, 85},
		"idle, large":            {simFlood{bot: idleBot, concurrent: 3000, sources: 4000, named: 0.02}, 30},
		"drip":                   {simFlood{bot: drippingBot, concurrent: 300, named: 0.02}, 50},
		"drip, all bots named":   {simFlood{bot: drippingBot, concurrent: 3000, named: 1}, 80},
		"dictionary":             {simFlood{bot: dictionaryBot, concurrent: 300, named: 0.02}, 99},
		"backscatter":            {simFlood{bot: dictionaryBot, concurrent: 300, named: 0.95}, 99},
		"limited by the CPU":     {simFlood{bot: cpuBoundBot, concurrent: 2000, named: 0.02}, 85},
		"idle, postscreen":       {simFlood{bot: idleBot, concurrent: 3000, named: 0.02, postscreen: true}, 15},
		"drip, postscreen":       {simFlood{bot: drippingBot, concurrent: 300, named: 0.02, postscreen: true}, 30},
		"dictionary, postscreen": {simFlood{bot: dictionaryBot, concurrent: 300, named: 0.02, postscreen: true}, 50},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			tt.flood.duration = 300
			result := tt.flood.run()
			t.Logf("result: %+v", result)

			if result.known < 99 {
				t.Errorf("delivered %.1f%% for known senders, want at least 99%%", result.known)
			}
			if result.named < 95 {
				t.Errorf("delivered %.1f%% for senders with a mail server's name, want at least 95%%", result.named)
			}
			if result.unnamed < tt.wantUnnamed {
				t.Errorf("delivered %.1f%% for other senders, want at least %.0f%%", result.unnamed, tt.wantUnnamed)
			}
			if late := result.floodEndedAt - tt.flood.duration; late < 0 || late > 35 {
				t.Errorf("flood mode ended %.0f s after the attack, want at most 35", late)
			}
		})
	}
}

// If the attackers keep their addresses, they are blocked, and flood mode ends although the attack goes on.
func TestFloodConverges(t *testing.T) {
	for _, bot := range []simSession{idleBot, drippingBot} {
		t.Run(fmt.Sprintf("silent=%v", bot.silent), func(t *testing.T) {
			t.Parallel()
			result := simFlood{bot: bot, concurrent: 300, sources: 1500, named: 0.02, duration: 600}.run()
			t.Logf("result: %+v", result)

			if result.halfBlockedAt == 0 || result.halfBlockedAt > 300 {
				t.Errorf("half of the attackers were blocked after %.0f s, want at most 300", result.halfBlockedAt)
			}
			if result.floodEndedAt == 0 || result.floodEndedAt > 600 {
				t.Errorf("flood mode last ended after %.0f s, want at most 600", result.floodEndedAt)
			}
		})
	}
}
