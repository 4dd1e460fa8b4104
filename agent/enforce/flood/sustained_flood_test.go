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

// These are the kinds of legitimate sender. An attempt has its kind as its ID, and a bot its negated source number.
const (
	knownKind   = 1 + iota
	namedKind   // a first-time sender with a mail server's name
	unnamedKind // a first-time sender without one
)

const stallsUntilBlock = 2

// A floodRun is the state of a simFlood while it is simulated.
type floodRun struct {
	simFlood
	sim    *simulation
	result simResult

	botAttempts     int
	stalls          map[int]int // by source number
	blockedSources  int
	sent, delivered map[int]float64 // legitimate messages by kind
}

// run simulates the flood and the minute after it.
func (f simFlood) run() simResult {
	const processLimit, tick = 100, 0.05
	sim := newSimulation(processLimit, tick)
	sim.detector.ProcessLimit = processLimit
	if f.postscreen {
		sim.rejectsExcess = true
		sim.greetWait = 6
		sim.detector.RejectsExcess = true
		sim.detector.Screens = true
	}

	r := &floodRun{simFlood: f, sim: sim, stalls: map[int]int{}, sent: map[int]float64{}, delivered: map[int]float64{}}
	sim.onEnd = r.onEnd
	for range f.concurrent {
		r.startBot(3 * sim.rng.Float64()) // within the first three seconds
	}
	for sim.now < f.duration+60 {
		r.step()
	}

	r.result.known = 100 * r.delivered[knownKind] / r.sent[knownKind]
	r.result.named = 100 * r.delivered[namedKind] / r.sent[namedKind]
	r.result.unnamed = 100 * r.delivered[unnamedKind] / r.sent[unnamedKind]
	return r.result
}

// step advances the simulation by one tick.
func (r *floodRun) step() {
	sim := r.sim

	// Legitimate senders stop early enough for their last attempt to end during the attack.
	const messagesPerSecond = 3
	if sim.now < r.duration-35 && sim.rng.Float64() < messagesPerSecond*sim.tick {
		kind := knownKind + sim.rng.IntN(3)
		r.sent[kind]++
		sim.connect(legitimateAttempt(sim.rng, kind), 0)
	}

	wasActive := sim.state.Active()
	sim.step()
	if wasActive && !sim.state.Active() {
		r.result.floodEndedAt = sim.now
	}
	isHalfBlocked := r.sources > 0 && 2*r.blockedSources >= r.sources
	if isHalfBlocked && r.result.halfBlockedAt == 0 {
		r.result.halfBlockedAt = sim.now
	}

	if sim.now >= r.duration && sim.now < r.duration+sim.tick { // the attack ends
		clear(sim.attempts)
		sim.served = nil
		sim.waiting = nil
	}
}

// startBot makes the next source connect after delay seconds.
func (r *floodRun) startBot(delay float64) {
	r.botAttempts++
	source := r.botAttempts
	if r.sources > 0 {
		source = 1 + r.botAttempts%r.sources
	}

	c := connAttempt{simSession: r.bot, priority: bpf.PriorityNormal, synTimes: linearSYNs, timeout: 30, id: -source}
	c.clientTime *= 0.5 + r.sim.rng.Float64()
	c.blocked = r.stalls[source] >= stallsUntilBlock
	if r.stalls[source] > 0 {
		c.priority = bpf.PriorityLow
	} else if r.hasServerName(source) {
		c.priority = bpf.PriorityHigh
	}
	r.sim.connect(c, delay)
}

// hasServerName draws whether a source has a mail server's name. The result for a source is always the same.
func (f simFlood) hasServerName(source int) bool {
	rng := rand.New(rand.NewPCG(uint64(source), 7))
	return rng.Float64() < f.named
}

// onEnd counts the outcome of an attempt. A bot then starts its next one.
func (r *floodRun) onEnd(c *connAttempt, outcome simOutcome) {
	if isLegitimate := c.id > 0; isLegitimate {
		if outcome == completed {
			r.delivered[c.id]++
		}
		return
	}

	if outcome == completed || outcome == closedAsStalled {
		r.result.botSessions++
	}
	if outcome == closedAsStalled {
		source := -c.id
		r.stalls[source]++
		if r.stalls[source] == stallsUntilBlock {
			r.blockedSources++
		}
	}

	if outcome == rejected {
		r.startBot(5)
	} else {
		r.startBot(0)
	}
}

// legitimateAttempt returns a sender of the given kind. One in ten is slow.
func legitimateAttempt(r *rand.Rand, kind int) connAttempt {
	c := connAttempt{
		simSession: simSession{unknown: kind != knownKind, cpuTime: 0.01, clientTime: 1},
		priority:   bpf.PriorityNormal,
		timeout:    30,
		id:         kind,
	}
	if kind == namedKind {
		c.priority = bpf.PriorityHighest
	}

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
		wantUnnamed float64 // minimum percentage for first-time senders without a mail server's name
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
			// Flood mode ends after 30 quiet seconds (floodEndDelay).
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
