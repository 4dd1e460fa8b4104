package outcomes

import (
	"cmp"
	"iter"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

const (
	day = 24 * time.Hour

	// maxAttempts ends the simulation of an attacker that is not stopped.
	maxAttempts = 25_000
)

// start is the time at which the client of a scenario begins. The site has then been running for four days.
var start = time.Date(2026, 3, 2, 9, 0, 0, 0, time.UTC)

// defaultClient is the address whose outcome is measured, unless a scenario has its own.
var defaultClient = netip.MustParseAddr("203.0.113.7")

var ipv6Client = netip.MustParseAddr("2001:db8:7::1")

// A world is one run of a scenario: a site with an agent on each host, and its clients. Each client is a sequential
// function that runs as a coroutine, and simulated time passes only in sleep.
type world struct {
	*node // the first of nodes
	nodes []*node
	rand  *rand.Rand

	sleeping []sleeper // the one that wakes first is last
	current  *actor
	end      time.Time

	isNameless   bool // the client has no verified name
	hasDelivered bool // the client has delivered good mail
	sessionCount int
	penalty      authPenalty // of the client
	result       result
	waitStart    time.Time // zero unless the client is waiting; see startWait
}

// A result is the outcome of one scenario for its client.
type result struct {
	Sessions int // sessions that have reached the server
	Attempts int // passwords, recipients or fruitless sessions of an attacker that have reached the server

	Blocks       int
	HoursBlocked float64 // including the trials
	Trials       int     // since the last call of startWait
	HoursWaited  float64 // by the slowest good message, or from startWait to endWait

	Expired              int // good messages that were never delivered
	expiredAfterDelivery int // those that were queued after the client's first delivery
}

type actor struct {
	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool
}

type sleeper struct {
	*actor
	wakeAt time.Time
}

// endOfWorld is the panic that unwinds the actors at the end of a simulation.
type endOfWorld struct{}

// simulate runs a scenario for 14 days.
func simulate(s scenario, seed uint64) result {
	nodes := s.newNodes(seed)
	w := &world{
		node:       nodes[0],
		nodes:      nodes,
		rand:       rand.New(rand.NewPCG(seed, 0)),
		end:        start.Add(simulatedDays * day),
		isNameless: s.isNameless,
	}
	w.spawn(func() { w.runSite(cmp.Or(s.siteSize, 100)) })
	w.spawn(func() {
		w.sleepUntil(start.Add(-3*day - s.age))
		if s.before != nil {
			s.before(w)
		}
		w.sleepUntil(start)
		s.run(w)
	})

	for len(w.sleeping) > 0 && w.result.Attempts < maxAttempts {
		last := len(w.sleeping) - 1
		next := w.sleeping[last]
		if !next.wakeAt.Before(w.end) {
			break
		}
		w.sleeping = w.sleeping[:last]

		w.advanceTo(next.wakeAt)
		w.current = next.actor
		next.resume()
	}

	w.advanceTo(w.end)
	w.endWait()
	for _, s := range w.sleeping {
		s.stop()
	}

	for _, n := range nodes {
		w.result.Blocks += n.blockCount
	}
	w.result.HoursBlocked = w.timeBlocked.Hours()
	w.result.Trials = w.trialCount
	return w.result
}

func (s scenario) newNodes(seed uint64) (nodes []*node) {
	client := cmp.Or(s.client, defaultClient)
	installed := start.Add(-4*day - s.age)
	if s.newCluster != nil {
		nodes = s.newCluster(client, installed, seed)
	} else {
		nodes = []*node{newNode(client, installed, seed)}
	}

	if s.isNameless {
		for _, n := range nodes {
			n.removeClientName()
		}
	}
	return nodes
}

// advanceTo lets the time pass on all nodes, whose clocks stay within a minute of each other.
func (w *world) advanceTo(t time.Time) {
	for len(w.nodes) > 1 && w.nextTick.Before(t) {
		w.advanceTo(w.nextTick)
	}
	for _, n := range w.nodes {
		n.advanceTo(t)
	}
}

// mxHosts returns the nodes in the order in which a sender tries them. They have the same MX preference.
func (w *world) mxHosts() []*node {
	if len(w.nodes) == 1 {
		return w.nodes
	}
	first := w.rand.IntN(len(w.nodes))
	return slices.Concat(w.nodes[first:], w.nodes[:first])
}

// spawn starts another actor, which runs when the current one sleeps.
func (w *world) spawn(run func()) {
	a := new(actor)
	a.resume, a.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if p := recover(); p != nil && p != (endOfWorld{}) {
				panic(p)
			}
		}()
		a.yield = yield
		run()
	})
	w.wake(a, w.now)
}

// wake schedules an actor. Actors with the same time wake in the order in which they were scheduled.
func (w *world) wake(a *actor, at time.Time) {
	i, _ := slices.BinarySearchFunc(w.sleeping, at, func(s sleeper, at time.Time) int { return at.Compare(s.wakeAt) })
	w.sleeping = slices.Insert(w.sleeping, i, sleeper{a, at})
}

func (w *world) sleep(d time.Duration) {
	if d <= 0 {
		return
	}

	a := w.current
	w.wake(a, w.now.Add(d))
	if !a.yield(struct{}{}) {
		panic(endOfWorld{})
	}
}

func (w *world) sleepUntil(t time.Time) { w.sleep(t.Sub(w.now)) }

// poll starts an actor that calls f at an interval, beginning at a random point of the first interval.
func (w *world) poll(interval time.Duration, f func()) { w.pollWithDrift(interval, 0, f) }

// pollWithDrift is like poll, but lengthens each interval by up to maxDrift.
func (w *world) pollWithDrift(interval, maxDrift time.Duration, f func()) {
	next := w.now.Add(time.Duration(w.rand.Int64N(int64(interval))))
	w.spawn(func() {
		for ; ; next = next.Add(interval) {
			w.sleepUntil(next)
			f()
			if maxDrift > 0 {
				next = next.Add(time.Duration(w.rand.Int64N(int64(maxDrift))))
			}
		}
	})
}

// elapsed returns the time since the client began.
func (w *world) elapsed() time.Duration { return w.now.Sub(start) }

// stopAfter shortens the simulation to d from its start.
func (w *world) stopAfter(d time.Duration) { w.end = start.Add(d) }

// startWait marks the moment from which the server would serve the client.
func (w *world) startWait() {
	w.waitStart = w.now
	w.trialCount = 0
}

// endWait marks the moment at which the client is served. Only the first call after startWait counts.
func (w *world) endWait() {
	if !w.waitStart.IsZero() {
		w.result.HoursWaited = w.now.Sub(w.waitStart).Hours()
		w.waitStart = time.Time{}
	}
}

// runSite makes the traffic from which the agent learns the site: each of its users receives mail and logs in, in the
// days before the client begins and again a week later.
func (w *world) runSite(users int) {
	for _, at := range []time.Duration{-4 * day, -time.Hour, 7 * day} {
		w.sleepUntil(start.Add(at))
		for i := range users {
			sender := netip.AddrFrom4([4]byte{198, 18, byte(i / 250), byte(1 + i%250)})
			w.deliver(sender, postfix, user(i))

			home := netip.AddrFrom4([4]byte{198, 19, byte(i / 250), byte(1 + i%250)})
			w.logIn(home, dovecot, user(i))
		}
	}
}
