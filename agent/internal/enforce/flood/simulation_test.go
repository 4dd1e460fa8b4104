package flood

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// simulation models a mail server, its clients and the BPF program in simulated time. Detection, admission control and
// evictions are those of the agent.
type simulation struct {
	simServer
	r         *rand.Rand
	admitRand *rand.Rand
	now       float64 // simulated time in seconds
	steps     int
	attempts  map[int][]connAttempt // connection attempts, by the step of their next SYN
	disabled  bool                  // limits.flood is disabled

	detector Detector
	state    State
	progress progressTracker
	favored  int // retransmissions that were favored since the last sample
	lastID   uint64

	// latency holds the total time that each tracked client took, by its ID.
	latency map[int]float64
	// onEnd, if set, is called when a connection attempt or its session has ended.
	onEnd        func(c *connAttempt, outcome simOutcome)
	evictedCount int // number of clients that were evicted and will retry
}

type simOutcome int

const (
	completed simOutcome = iota
	timedOut
	rejected
	closedAsExcess
	closedAsStalled
)

// These are the times of a client's SYNs, in seconds. Linux 6.5 and later start with linear timeouts.
var (
	exponentialSYNs = []float64{0, 1, 3, 7, 15, 31, 63}
	linearSYNs      = []float64{0, 1, 2, 3, 4, 5, 7, 11, 19, 35, 67}
)

// connAttempt is a client that tries to connect.
type connAttempt struct {
	simSession
	priority  bpf.Priority // applies from the first retransmission
	blocked   bool
	synTimes  []float64 // nil selects exponentialSYNs
	timeout   float64   // connect timeout; 0 makes the client try again at once
	id        int       // key in simulation.latency; 0 if the latency is not tracked
	startedAt float64

	retries int
}

// simSession describes the load that one client puts on the mail server.
type simSession struct {
	unknown    bool
	cpuTime    float64 // CPU time in seconds
	clientTime float64 // seconds that the server waits for the client
	silent     bool    // the client sends nothing
	dataRate   float64 // bytes per second
}

// simServer models a mail server with a limited number of processes, which start one after another and share the CPUs.
type simServer struct {
	tick          float64 // length of a simulation step in seconds
	processLimit  int
	rejectsExcess bool
	greetWait     float64 // seconds for which postscreen delays an unknown client
	forkRate      float64 // processes that the server can start per second
	cores         float64
	down          bool
	hung          bool    // the server is waiting for a milter or for DNS
	sinceReply    float64 // seconds since the server last replied to a client
	processes     float64 // number of running processes
	served        []*simConn
	waiting       []*simConn
}

type simConn struct {
	simSession // what remains of the session
	attempt    connAttempt
	id         uint64
	queuedAt   float64
	greetWait  float64
	received   float64
}

// newSimulation returns a simulation that advances in steps of tick seconds.
func newSimulation(processLimit int, tick float64) *simulation {
	return &simulation{
		r:         rand.New(rand.NewPCG(1, 2)),
		admitRand: rand.New(rand.NewPCG(3, 4)),
		latency:   map[int]float64{},
		attempts:  map[int][]connAttempt{},
		simServer: simServer{tick: tick, processLimit: processLimit, forkRate: 100, cores: 2},
	}
}

func (sim *simulation) time() time.Time {
	return time.Date(2026, 12, 21, 0, 0, 0, 0, time.UTC).Add(seconds(sim.now))
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// connect starts a connection attempt after a delay.
func (sim *simulation) connect(c connAttempt, delay float64) {
	c.retries = 0
	if c.startedAt == 0 {
		c.startedAt = sim.now + delay
	}
	if c.synTimes == nil {
		c.synTimes = exponentialSYNs
	}
	sim.schedule(c, sim.now+delay)
}

func (sim *simulation) schedule(c connAttempt, at float64) {
	step := sim.steps + max(1, int(math.Round((at-sim.now)/sim.tick)))
	sim.attempts[step] = append(sim.attempts[step], c)
}

// step advances the simulation by one tick.
func (sim *simulation) step() {
	sim.now += sim.tick
	sim.steps++
	due := sim.attempts[sim.steps]
	delete(sim.attempts, sim.steps)
	for i := range due {
		sim.sendSYN(&due[i])
	}
	for _, g := range sim.serve() {
		if g.attempt.id > 0 {
			sim.latency[g.attempt.id] = sim.now - g.attempt.startedAt
		}
		sim.end(&g.attempt, completed)
	}
	interval := SuspectedFloodInterval
	if sim.state.Active() && !sim.rejectsExcess {
		interval = FloodInterval
	}
	if sim.steps%int(interval.Seconds()/sim.tick+0.5) == 0 && !sim.disabled {
		sim.sample()
	}
}

func (sim *simulation) sendSYN(c *connAttempt) {
	switch {
	case c.retries == len(c.synTimes) || c.timeout > 0 && c.synTimes[c.retries] > c.timeout:
		sim.end(c, timedOut)
	case !sim.admits(c):
		sent := c.synTimes[c.retries]
		c.retries++
		next := sent + 64
		if c.retries < len(c.synTimes) {
			next = c.synTimes[c.retries]
		}
		if c.timeout > 0 {
			next = min(next, c.timeout)
		}
		at := sim.now + next - sent
		if next > 2 { // the kernel's timer wheel is coarse, so retransmissions arrive in bursts
			at = math.Ceil(4*at) / 4
		}
		sim.schedule(*c, at)
	case sim.rejects(c):
		sim.end(c, rejected)
	default:
		sim.lastID++
		g := &simConn{simSession: c.simSession, attempt: *c, id: sim.lastID, queuedAt: sim.now}
		if c.unknown {
			g.greetWait = sim.greetWait
		}
		sim.waiting = append(sim.waiting, g)
	}
}

// end reports the end of an attempt. Without onEnd, a client that has failed tries again, as a real MTA does.
func (sim *simulation) end(c *connAttempt, outcome simOutcome) {
	switch {
	case sim.onEnd != nil:
		sim.onEnd(c, outcome)
	case outcome == timedOut:
		sim.connect(*c, 0)
	case outcome != completed:
		sim.evictedCount++
		sim.connect(*c, 300)
	}
}

func (c *connAttempt) currentPriority() bpf.Priority {
	if c.retries == 0 {
		return bpf.PriorityNormal
	}
	return c.priority
}

// admits models the kernel's decision on a SYN. Postfix's accept queue is as long as its process limit.
func (sim *simulation) admits(c *connAttempt) bool {
	if c.blocked || len(sim.waiting) > sim.processLimit {
		return false
	}
	if !c.unknown || !sim.state.Active() {
		return true
	}
	limit := sim.state.Limits[c.currentPriority()]
	idle := max(0, int(sim.processes)-len(sim.served)) // idle processes accept a connection immediately
	if limit.Queue > 0 && len(sim.waiting)-idle >= limit.Queue {
		return false
	}
	drawn := sim.admitRand.Float64()
	if c.retries == 0 {
		return drawn < min(limit.Share, sim.state.Limits[bpf.PriorityNormal].Share)
	}
	if sim.favored >= limit.Retries {
		return false
	}
	totalWeight := func(waited float64) float64 { return math.Pow(1+min(waited, 15), 2) + 8*max(0, waited-15) }
	if drawn >= limit.Share*(totalWeight(c.synTimes[c.retries])-totalWeight(c.synTimes[c.retries-1])) {
		return false
	}
	sim.favored++
	return true
}

// sample models the agent: it passes a sample to the Detector, and evicts sessions during a flood.
func (sim *simulation) sample() {
	c := Sample{Accepted: len(sim.served), AwaitingReply: sim.busy(), Queued: len(sim.waiting)}
	c.Screened = sim.screened()
	c.Full = sim.rejectsExcess && float64(c.load()) >= nearlyFullFraction*float64(sim.processLimit)
	if sim.sinceReply <= RecentReplyWindow.Seconds() {
		c.RecentlyReplied = 1
	}
	for _, list := range [][]*simConn{sim.served, sim.waiting} {
		for _, g := range list {
			if g.unknown {
				c.UnknownClientSessions++
			}
		}
	}
	if sim.state.Active() {
		sim.evict(&c)
	}
	sim.state = sim.detector.Observe(sim.time(), c)
	sim.favored = 0
}

func (sim *simulation) evict(c *Sample) {
	var list []*session
	conns := map[*session]*simConn{}
	for i, g := range slices.Concat(sim.served, sim.waiting) {
		s := sim.sessionOf(g, i < len(sim.served))
		list = append(list, s)
		conns[s] = g
	}
	priorities := map[netip.Prefix]bpf.Priority{}
	for s, g := range conns {
		priorities[s.source] = g.attempt.currentPriority()
	}
	sim.progress.update(list, c, sim.time(), new(debts), func(source netip.Prefix) bpf.Priority { return priorities[source] })

	stalled, excess := sim.detector.sessionLimits().selectEvictions(list)
	c.Stalled = len(stalled)
	for i, s := range slices.Concat(stalled, excess) {
		isClosed := func(g *simConn) bool { return g == conns[s] }
		sim.served = slices.DeleteFunc(sim.served, isClosed)
		sim.waiting = slices.DeleteFunc(sim.waiting, isClosed)
		if i < len(stalled) {
			sim.end(&conns[s].attempt, closedAsStalled)
		} else {
			sim.end(&conns[s].attempt, closedAsExcess)
		}
	}
}

func (sim *simulation) sessionOf(g *simConn, accepted bool) *session {
	s := &session{class: knownSender}
	if g.unknown {
		s.class = unknownClient
	}
	binary.BigEndian.PutUint64(s.ID[:], g.id)
	s.source = netip.PrefixFrom(netip.AddrFrom4([4]byte(s.ID[4:8])), 32)
	s.Accepted = accepted
	s.screened = g.greetWait > 0
	s.SentData = g.received > 0
	s.BytesReceived = uint64(g.received)
	s.SinceReceived = seconds(sim.now - g.queuedAt)
	switch {
	case !accepted:
		s.QueueTime = seconds(sim.now - g.queuedAt)
	case g.cpuTime <= 0 && g.greetWait <= 0 && !sim.hung:
		s.turn = clientTurn
	}
	if g.attempt.priority < bpf.PriorityNormal && sim.now-g.queuedAt > lookupAge.Seconds() {
		s.name = serverName
	}
	return s
}

// serve runs the server for one tick and returns the connections that have finished.
func (s *simServer) serve() (finished []*simConn) {
	tick := s.tick
	if s.down {
		return nil
	}
	if need := float64(len(s.served) + len(s.waiting)); need > s.processes {
		s.processes = min(s.processes+s.forkRate*tick, float64(s.processLimit), need)
	} else {
		s.processes -= (s.processes - need) * tick / 100 // idle processes exit after Postfix's max_idle
	}
	for len(s.waiting) > 0 && (s.rejectsExcess || len(s.served) < int(s.processes)) {
		s.served = append(s.served, s.waiting[0])
		s.waiting = s.waiting[1:]
	}
	s.sinceReply += tick
	if s.hung {
		return nil
	}
	each := tick * min(1, s.cores/float64(max(s.busy(), 1)))
	left := s.served[:0]
	for _, g := range s.served {
		switch {
		case g.cpuTime > 0:
			g.cpuTime -= each
			if g.cpuTime <= 0 {
				s.sinceReply = 0
			}
		case g.greetWait > 0:
			g.greetWait -= tick
		default:
			g.clientTime -= tick
			if !g.silent {
				g.received = max(g.received, 20) + g.dataRate*tick
			}
		}
		if g.cpuTime > 0 || g.clientTime > 0 {
			left = append(left, g)
		} else {
			finished = append(finished, g)
		}
	}
	s.served = left
	return finished
}

// rejects reports whether the server replies to a new client with 421. postscreen passes known senders without a test.
func (s *simServer) rejects(c *connAttempt) bool {
	if s.greetWait > 0 {
		return c.unknown && s.screened()+len(s.waiting) >= s.processLimit
	}
	return s.rejectsExcess && len(s.served)+len(s.waiting) >= s.processLimit
}

// screened returns the number of sessions in the greet wait.
func (s *simServer) screened() (n int) {
	for _, g := range s.served {
		if g.greetWait > 0 {
			n++
		}
	}
	return n
}

// busy returns the number of sessions that need CPU time.
func (s *simServer) busy() (n int) {
	for _, g := range s.served {
		if g.cpuTime > 0 {
			n++
		}
	}
	return n
}
