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
	rng       *rand.Rand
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
		rng:       rand.New(rand.NewPCG(1, 2)),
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

	for _, conn := range sim.serve() {
		if conn.attempt.id > 0 {
			sim.latency[conn.attempt.id] = sim.now - conn.attempt.startedAt
		}
		sim.end(&conn.attempt, completed)
	}

	interval := SuspectedFloodInterval
	if sim.state.Active() && !sim.rejectsExcess {
		interval = FloodInterval
	}
	stepsPerSample := int(interval.Seconds()/sim.tick + 0.5)
	if sim.steps%stepsPerSample == 0 && !sim.disabled {
		sim.sample()
	}
}

// hasTimedOut reports whether the client gives up instead of sending its next SYN.
func (c *connAttempt) hasTimedOut() bool {
	if c.retries == len(c.synTimes) {
		return true
	}
	return c.timeout > 0 && c.synTimes[c.retries] > c.timeout
}

func (sim *simulation) sendSYN(c *connAttempt) {
	switch {
	case c.hasTimedOut():
		sim.end(c, timedOut)
	case !sim.admits(c):
		sim.retransmit(c)
	case sim.rejects(c):
		sim.end(c, rejected)
	default:
		sim.lastID++
		conn := &simConn{simSession: c.simSession, attempt: *c, id: sim.lastID, queuedAt: sim.now}
		if c.unknown {
			conn.greetWait = sim.greetWait
		}
		sim.waiting = append(sim.waiting, conn)
	}
}

// retransmit schedules the next SYN after one was dropped.
func (sim *simulation) retransmit(c *connAttempt) {
	sent := c.synTimes[c.retries]
	c.retries++
	next := sent + 64 // after its last SYN, the client waits this long before it gives up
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
		sim.connect(*c, 300) // five minutes later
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

	// A first SYN is admitted with the odds of its share. A retransmission has better odds the longer it has waited.
	drawn := sim.admitRand.Float64()
	if c.retries == 0 {
		return drawn < min(limit.Share, sim.state.Limits[bpf.PriorityNormal].Share)
	}
	if sim.favored >= limit.Retries {
		return false
	}
	totalWeight := func(waited float64) float64 { return math.Pow(1+min(waited, 15), 2) + 8*max(0, waited-15) }
	weight := totalWeight(c.synTimes[c.retries]) - totalWeight(c.synTimes[c.retries-1])
	if drawn >= limit.Share*weight {
		return false
	}
	sim.favored++
	return true
}

// sample models the agent: it passes a sample to the Detector, and evicts sessions during a flood.
func (sim *simulation) sample() {
	sample := Sample{Accepted: len(sim.served), AwaitingReply: sim.busy(), Queued: len(sim.waiting)}
	sample.Screened = sim.screened()
	sample.Full = sim.rejectsExcess && float64(sample.load()) >= nearlyFullFraction*float64(sim.processLimit)
	if sim.sinceReply <= RecentReplyWindow.Seconds() {
		sample.RecentlyReplied = 1
	}
	for _, list := range [][]*simConn{sim.served, sim.waiting} {
		for _, conn := range list {
			if conn.unknown {
				sample.UnknownClientSessions++
			}
		}
	}

	if sim.state.Active() {
		sim.evict(&sample)
	}
	sim.state = sim.detector.Observe(sim.time(), sample)
	sim.favored = 0
}

func (sim *simulation) evict(sample *Sample) {
	var list []*session
	conns := map[*session]*simConn{}
	for i, conn := range slices.Concat(sim.served, sim.waiting) {
		s := sim.sessionOf(conn, i < len(sim.served))
		list = append(list, s)
		conns[s] = conn
	}

	priorities := map[netip.Prefix]bpf.Priority{}
	for s, conn := range conns {
		priorities[s.source] = conn.attempt.currentPriority()
	}
	priorityOf := func(source netip.Prefix) bpf.Priority { return priorities[source] }
	sim.progress.update(list, sample, sim.time(), new(debts), priorityOf)

	stalled, excess := sim.detector.selectEvictions(list)
	sample.Stalled = len(stalled)
	for i, s := range slices.Concat(stalled, excess) {
		isClosed := func(conn *simConn) bool { return conn == conns[s] }
		sim.served = slices.DeleteFunc(sim.served, isClosed)
		sim.waiting = slices.DeleteFunc(sim.waiting, isClosed)
		if i < len(stalled) {
			sim.end(&conns[s].attempt, closedAsStalled)
		} else {
			sim.end(&conns[s].attempt, closedAsExcess)
		}
	}
}

// sessionOf returns the session that the agent would see for a connection. Each has its own source address.
func (sim *simulation) sessionOf(conn *simConn, accepted bool) *session {
	s := &session{class: knownSender}
	if conn.unknown {
		s.class = unknownClient
	}

	binary.BigEndian.PutUint64(s.ID[:], conn.id)
	s.source = netip.PrefixFrom(netip.AddrFrom4([4]byte(s.ID[4:8])), 32)
	s.Accepted = accepted
	s.screened = conn.greetWait > 0
	s.SentData = conn.received > 0
	s.BytesReceived = uint64(conn.received)
	s.SinceReceived = seconds(sim.now - conn.queuedAt)

	switch {
	case !accepted:
		s.QueueTime = seconds(sim.now - conn.queuedAt)
	case conn.cpuTime <= 0 && conn.greetWait <= 0 && !sim.hung:
		s.turn = clientTurn
	}
	hasServerName := conn.attempt.priority < bpf.PriorityNormal // higher priorities have smaller values
	isLookedUp := sim.now-conn.queuedAt > lookupAge.Seconds()
	if hasServerName && isLookedUp {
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

	// Start or end processes, and let the idle ones accept connections.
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

	// A session first needs the CPU, then waits in postscreen, and then waits for its client.
	cpuShare := tick * min(1, s.cores/float64(max(s.busy(), 1)))
	left := s.served[:0]
	for _, conn := range s.served {
		switch {
		case conn.cpuTime > 0:
			conn.cpuTime -= cpuShare
			if conn.cpuTime <= 0 {
				s.sinceReply = 0
			}
		case conn.greetWait > 0:
			conn.greetWait -= tick
		default:
			conn.clientTime -= tick
			if !conn.silent {
				conn.received = max(conn.received, 20) + conn.dataRate*tick // 20 bytes of EHLO come first
			}
		}
		if conn.cpuTime > 0 || conn.clientTime > 0 {
			left = append(left, conn)
		} else {
			finished = append(finished, conn)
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
	for _, conn := range s.served {
		if conn.greetWait > 0 {
			n++
		}
	}
	return n
}

// busy returns the number of sessions that need CPU time.
func (s *simServer) busy() (n int) {
	for _, conn := range s.served {
		if conn.cpuTime > 0 {
			n++
		}
	}
	return n
}
