package flood

import (
	"math"
	"slices"
	"testing"
	"time"
)

// In every kind of flood, known senders are served promptly, unknown clients get their share, and the flood ends when
// the attackers stop.
func TestKnownSendersAreServedDuringFloods(t *testing.T) {
	const begin, end = 100., 220.
	for name, c := range map[string]struct {
		clients         int
		session         simSession
		limit           int // configured process limit; 0 if unknown
		floods          bool
		maxEarlyLatency float64 // maximum median latency of known senders in the first two seconds, in ms
		settleTime      float64 // seconds after which known senders must no longer be delayed
		minRate         float64 // minimum sessions of unknown clients per second
	}{
		"attackers":                   {300, simSession{true, 0.006, 0.01}, 100, true, 120, 9, 100},
		"attackers, limit unknown":    {300, simSession{true, 0.006, 0.01}, 0, true, 1100, 9, 100},
		"more attackers":              {2000, simSession{true, 0.006, 0.01}, 100, true, 120, 9, 100},
		"slow clients":                {300, simSession{true, 0.003, 5}, 100, true, 15, 12, 5},
		"slow clients, limit unknown": {300, simSession{true, 0.003, 5}, 0, true, 6000, 12, 5},
		"idle":                        {300, simSession{true, 0.003, 300}, 100, true, 15, 25, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := newSimulation(100, 0.005)
			w.detector.ProcessLimit, w.now = c.limit, begin
			for range c.clients {
				w.attempts = append(w.attempts, connAttempt{simSession: c.session, reconnects: true, at: begin + w.r.Float64()/4})
			}
			const known = 1 << 20 // unknown clients have IDs below this
			knownCount, legitimate, floods := 0, 0, 0
			for w.now < end {
				if w.r.Float64() < 5*w.tick { // legitimate unknown clients
					legitimate++
					w.attempts = append(w.attempts, connAttempt{simSession: simSession{true, 0.01, 0.3}, at: w.now, startedAt: w.now, id: legitimate})
				}
				if w.now >= begin+float64(knownCount)/10 {
					knownCount++
					w.attempts = append(w.attempts, connAttempt{simSession: simSession{false, 0.003, 0.001}, at: w.now, startedAt: w.now, id: known + knownCount})
				}
				was := w.state.Active()
				if w.step(); w.state.Active() && !was {
					floods++
				}
			}
			took := func(from, to int) (ms []float64) {
				for n := from; n < to; n++ {
					if s, ok := w.latency[n]; ok {
						ms = append(ms, 1000*s)
					} else {
						ms = append(ms, math.Inf(1))
					}
				}
				slices.Sort(ms)
				return ms
			}
			first, later, unknown := took(known+1, known+21), took(known+1+int(10*c.settleTime), known+knownCount-50), took(1, legitimate-20)
			rate := float64(w.totalEnded) / (end - begin)
			t.Logf("%d floods; known senders took %.0f / %.0f ms at first and %.0f / %.0f later, unknown clients %.0f / %.0f; %.1f unknown sessions end per second", floods,
				first[10], first[18], later[len(later)/2], later[len(later)*9/10], unknown[len(unknown)/2], unknown[len(unknown)*9/10], rate)
			if (floods > 0) != c.floods || first[10] > c.maxEarlyLatency || later[len(later)/2] > 120 || later[len(later)*9/10] > 250 || rate < c.minRate {
				t.Error("latency or throughput is out of bounds")
			}

			w.attempts = nil
			for i := range w.served {
				w.served[i].attempt.reconnects = false
			}
			for w.now < end+80 {
				w.step()
			}
			if w.state != (State{}) {
				t.Errorf("after the attack: %+v", w.state)
			}
		})
	}
}

// None of these is a flood: a brief queue, a queue that is draining, a hung server, or a server that is full of known
// senders.
func TestHarmlessAcceptQueueBacklogIsNotAFlood(t *testing.T) {
	for name, samples := range map[string][]Sample{
		"brief queue":     {{Accepted: 50, RecentlyReplied: 50, Queued: 50, UnknownClientSessions: 100}, {Accepted: 50, RecentlyReplied: 50, Queued: 0, UnknownClientSessions: 50}, {Accepted: 50, RecentlyReplied: 50, Queued: 50, UnknownClientSessions: 100}, {Accepted: 50, RecentlyReplied: 50, Queued: 0, UnknownClientSessions: 50}, {Accepted: 50, RecentlyReplied: 50, Queued: 50, UnknownClientSessions: 100}},
		"server starting": {{Accepted: 5, RecentlyReplied: 5, Queued: 95, UnknownClientSessions: 100}, {Accepted: 30, RecentlyReplied: 30, Queued: 70, UnknownClientSessions: 100}, {Accepted: 55, RecentlyReplied: 55, Queued: 45, UnknownClientSessions: 100}, {Accepted: 80, RecentlyReplied: 80, Queued: 20, UnknownClientSessions: 100}, {Accepted: 95, RecentlyReplied: 95, Queued: 5, UnknownClientSessions: 100}},
		"hung server":     {{Accepted: 0, RecentlyReplied: 0, Queued: 90, UnknownClientSessions: 90}, {Accepted: 0, RecentlyReplied: 0, Queued: 92, UnknownClientSessions: 92}, {Accepted: 0, RecentlyReplied: 0, Queued: 95, UnknownClientSessions: 95}, {Accepted: 0, RecentlyReplied: 0, Queued: 100, UnknownClientSessions: 100}, {Accepted: 0, RecentlyReplied: 0, Queued: 100, UnknownClientSessions: 100}},
		"known senders":   {{Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}},
	} {
		w := newSimulation(100, FloodInterval.Seconds())
		for _, c := range samples {
			w.now += w.tick
			if s := w.detector.Observe(w.time(), c); s.Active() {
				t.Errorf("%s: detected as a flood", name)
			}
		}
	}
}

// Eighty recipients of a mailing list make callouts at once. It is not a flood if a busy host drains the queue within a
// second, but it is one if the queue does not shrink.
func TestBurstIsFloodOnlyIfQueueDoesNotShrink(t *testing.T) {
	for _, c := range []struct {
		waiting []int
		flood   bool
	}{{[]int{8, 70, 60, 45, 30, 18, 18, 17, 12, 6}, false}, {[]int{70, 60, 50, 30, 18, 18, 17, 12}, false}, {[]int{8, 70, 75, 80}, true}, {[]int{70, 68, 72}, true}} {
		w, now := Detector{ProcessLimit: 100}, time.Unix(0, 0)
		for i, n := range c.waiting {
			now = now.Add(SuspectedFloodInterval)
			w.Observe(now, Sample{Accepted: 20 + 3*i, RecentlyReplied: 20, Queued: n, UnknownClientSessions: 20 + 3*i + n})
		}
		if w.Active() != c.flood {
			t.Errorf("queue lengths %v: flood %v", c.waiting, w.Active())
		}
	}
}

// A low session rate while idle clients hold all processes must not keep the admitted share low afterwards.
func TestAdmissionRateRecoversAfterIdleClients(t *testing.T) {
	w := newSimulation(100, FloodInterval.Seconds())
	w.detector.ProcessLimit = 100
	observe := func(c Sample) State {
		w.now += w.tick
		return w.detector.Observe(w.time(), c)
	}
	for i := range 10 {
		observe(Sample{Accepted: 100, RecentlyReplied: 1, Queued: 50, UnknownClientSessions: 150, EndedSessions: i % 2})
	}
	var s State
	for range 40 { // 40 samples are eight seconds
		s = observe(Sample{Accepted: 5, RecentlyReplied: 1, UnknownClientSessions: 5, EndedSessions: 1})
	}
	if !s.Active() || s.AdmitShare < 0.5 {
		t.Errorf("%+v", s)
	}
}
