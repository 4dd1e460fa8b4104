package flood

import (
	"math"
	"math/rand/v2"
	"time"
)

// simulation models a mail server and its clients in simulated time.
type simulation struct {
	simServer
	r         *rand.Rand
	admitRand *rand.Rand
	now       float64       // simulated time in seconds
	attempts  []connAttempt // future connection attempts
	scratch   []connAttempt
	detector  Detector
	state     State
	disabled  bool // limits.flood is disabled

	// latency holds the total time that each tracked client took, by its ID.
	latency      map[int]float64
	evictedCount int // number of legitimate unknown clients that were evicted
}

// connAttempt is a client that tries to connect. Like TCP, it retries after one second and then backs off exponentially
// (RFC 6298).
type connAttempt struct {
	simSession
	at         float64
	retries    int
	firstTryAt float64 // time of the first SYN, if this is a retry
	reconnects bool    // the client reconnects as soon as its session ends
	id         int     // key in simulation.latency; 0 if the latency is not tracked
	startedAt  float64
}

// simSession describes the load that one client puts on the mail server.
type simSession struct {
	unknown    bool
	cpuTime    float64 // CPU time in seconds
	clientTime float64 // seconds that the server waits for the client
}

// simServer models a mail server with a limited number of processes, which start one after another and share the CPUs.
type simServer struct {
	tick         float64 // length of a simulation step in seconds
	processLimit int
	forkRate     float64 // processes that the server can start per second
	cores        float64
	down         bool
	stalled      bool    // the server is waiting for a milter or for DNS
	sinceReply   float64 // seconds since the server last replied to a client
	processes    float64 // number of running processes
	served       []simConn
	waiting      []simConn
	ended        int           // sessions of unknown clients that ended since the last sample
	totalEnded   int           // sessions of unknown clients that ended in total
	idle         float64       // idle CPU time since the last sample
	sinceSample  float64       // seconds since the last sample
	finished     []connAttempt // connections that finished in the last tick
}

type simConn struct {
	simSession
	attempt  connAttempt
	queuedAt float64
	idleTime float64
}

// newSimulation returns a simulation that advances in steps of tick seconds.
func newSimulation(processLimit int, tick float64) *simulation {
	return &simulation{
		r: rand.New(rand.NewPCG(1, 2)), admitRand: rand.New(rand.NewPCG(3, 4)), latency: map[int]float64{},
		simServer: simServer{tick: tick, processLimit: processLimit, forkRate: 100, cores: 2},
	}
}

func (sim *simulation) time() time.Time {
	return time.Date(2026, 12, 21, 0, 0, 0, 0, time.UTC).Add(time.Duration(sim.now * float64(time.Second)))
}

// step advances the simulation by one tick.
func (sim *simulation) step() {
	sim.now += sim.tick
	sim.attempts, sim.scratch = sim.scratch[:0], sim.attempts
	for _, c := range sim.scratch {
		switch {
		case c.at > sim.now:
			sim.attempts = append(sim.attempts, c)
		case sim.admits(&c):
			sim.waiting = append(sim.waiting, simConn{simSession: c.simSession, attempt: c, queuedAt: sim.now})
		default:
			if c.retries == 0 {
				c.firstTryAt = sim.now
			}
			c.at, c.retries = sim.now+math.Exp2(float64(c.retries)), c.retries+1
			sim.attempts = append(sim.attempts, c)
		}
	}
	for _, c := range sim.serve() {
		if c.id > 0 {
			sim.latency[c.id] = sim.now - c.startedAt
		}
		if c.reconnects {
			c.at, c.retries = sim.now, 0
			sim.attempts = append(sim.attempts, c)
		}
	}
	interval := SuspectedFloodInterval
	if sim.state.Active() {
		interval = FloodInterval
	}
	if int(sim.now/sim.tick+0.5)%int(interval.Seconds()/sim.tick+0.5) == 0 {
		sim.sample()
	}
}

// admits models the kernel's decision on a SYN. Postfix's accept queue is as long as its process limit.
func (sim *simulation) admits(c *connAttempt) bool {
	if len(sim.waiting) > sim.processLimit {
		return false
	}
	if !c.unknown || !sim.state.Active() {
		return true
	}
	waited := 0.
	if c.retries > 0 {
		waited = math.Floor(sim.now - c.firstTryAt)
	}
	idle := max(0, int(sim.processes)-len(sim.served)) // idle processes accept a connection immediately
	return sim.admitRand.Float64() < sim.state.AdmitShare*(1+waited)*(1+waited) && len(sim.waiting)-idle < sim.state.MaxQueued()
}

// sample models the agent: it passes a sample to the Detector and evicts sessions during a flood.
func (sim *simulation) sample() {
	c := Sample{Accepted: len(sim.served), AwaitingReply: sim.busy(), Queued: len(sim.waiting), EndedSessions: sim.ended, IdleCPU: sim.idle / max(sim.sinceSample, sim.tick)}
	if sim.sinceReply <= RecentReplyWindow.Seconds() {
		c.RecentlyReplied = 1
	}
	sim.ended, sim.idle, sim.sinceSample = 0, 0, 0
	for _, list := range [][]simConn{sim.served, sim.waiting} {
		for i := range list {
			if list[i].unknown {
				c.UnknownClientSessions++
			}
		}
	}
	if sim.disabled {
		return
	}
	sim.state = sim.detector.Observe(sim.time(), c)
	if sim.state.Active() {
		sim.evict(c)
	}
}

// evict closes sessions as the agent does. Legitimate unknown clients retry after five minutes, like real MTAs.
func (sim *simulation) evict(c Sample) {
	again := func(g *simConn) {
		if c := g.attempt; !c.reconnects {
			c.at, c.retries = sim.now+300, 0
			sim.attempts = append(sim.attempts, c)
			sim.evictedCount++
		}
	}
	waiting, long := sim.waiting[:0], 0
	for _, g := range sim.waiting {
		if g.unknown && sim.now-g.queuedAt > 0.3 {
			if long++; long > sim.state.MaxQueued() {
				again(&g)
				continue
			}
		}
		waiting = append(waiting, g)
	}
	sim.waiting = waiting
	if c.UnknownClientSessions <= sim.state.SoftLimit() {
		return
	}
	contended := len(sim.waiting) > 0 && c.UnknownClientSessions > sim.state.HardLimit()
	for i := range sim.served {
		g := &sim.served[i]
		long, short := 10., 2.
		if g.clientTime > 100 { // the client has not sent HELO yet
			long, short = 3, 1
		}
		if g.unknown && (g.idleTime >= long || contended && g.idleTime >= short) {
			g.clientTime, g.unknown = 0, false // an evicted session does not count as completed
			again(g)
		}
	}
}

// serve runs the server for one tick and returns the connections that have finished.
func (s *simServer) serve() []connAttempt {
	tick := s.tick
	s.finished = s.finished[:0]
	if s.down {
		return nil
	}
	if need := float64(len(s.served) + len(s.waiting)); need > s.processes {
		s.processes = min(s.processes+s.forkRate*tick, float64(s.processLimit), need)
	} else {
		s.processes -= (s.processes - need) * tick / 100 // idle processes exit after Postfix's max_idle
	}
	for len(s.waiting) > 0 && len(s.served) < int(s.processes) {
		s.served = append(s.served, s.waiting[0])
		s.waiting = s.waiting[1:]
	}
	busy := s.busy()
	s.sinceSample, s.sinceReply = s.sinceSample+tick, s.sinceReply+tick
	if s.stalled {
		return nil
	}
	s.idle += max(0, 1-float64(busy)/s.cores) * tick
	each := tick * min(1, s.cores/float64(max(busy, 1)))
	left := s.served[:0]
	for _, g := range s.served {
		if g.cpuTime > 0 {
			if g.cpuTime -= each; g.cpuTime <= 0 {
				s.sinceReply = 0
			}
		} else {
			g.clientTime, g.idleTime = g.clientTime-tick, g.idleTime+tick
		}
		if g.cpuTime > 0 || g.clientTime > 0 {
			left = append(left, g)
			continue
		}
		if g.unknown {
			s.ended, s.totalEnded = s.ended+1, s.totalEnded+1
		}
		s.finished = append(s.finished, g.attempt)
	}
	s.served = left
	return s.finished
}

// busy returns the number of sessions that need CPU time.
func (s *simServer) busy() (n int) {
	for i := range s.served {
		if s.served[i].cpuTime > 0 {
			n++
		}
	}
	return n
}
