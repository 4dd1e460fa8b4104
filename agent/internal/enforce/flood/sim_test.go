package flood

import (
	"math"
	"math/rand/v2"
	"time"
)

// world is a mail server and those who connect to it, in simulated time.
type world struct {
	server
	r     *rand.Rand
	luck  *rand.Rand
	now   float64 // s
	calls []call  // to come
	spare []call
	watch Detector
	state State
	off   bool // limits.flood

	// What became of those who are known: how long each took, by the order in which they came.
	took map[int]float64
	sent int // away, of honest strangers
}

// call is a client who connects: at once, and if nobody answers after 1 s and so on, as TCP does (RFC 6298).
type call struct {
	session
	at     float64
	again  int
	first  float64 // try, if this is another one
	hammer bool    // it begins anew as soon as it is over
	number int     // of a known sender; 0: nobody asks how long it takes
	since  float64
}

// session is what a client wants of the mail server.
type session struct {
	stranger bool
	work     float64 // processor time
	talk     float64 // time in which the client has the word
}

// server is a mail server: so many processes, which are started one after the other, and processors that they share.
type server struct {
	tick      float64 // s
	room      int
	forks     float64 // processes it can start in a second
	cores     float64
	down      bool
	stalled   bool    // a milter or the DNS does not answer
	quiet     float64 // since it spoke to a client
	processes float64 // that it has
	served    []guest
	waiting   []guest
	ended     int     // sessions of strangers, since the last look
	total     int     // ... and ever
	idle      float64 // since the last look
	passed    float64 // since the last look
	over      []call  // at the last tick
}

type guest struct {
	session
	call   call
	came   float64
	silent float64
}

// newWorld makes a world whose time goes by in ticks.
func newWorld(room int, tick float64) *world {
	return &world{
		r: rand.New(rand.NewPCG(1, 2)), luck: rand.New(rand.NewPCG(3, 4)), took: map[int]float64{},
		server: server{tick: tick, room: room, forks: 100, cores: 2},
	}
}

func (w *world) time() time.Time {
	return time.Date(2026, 12, 21, 0, 0, 0, 0, time.UTC).Add(time.Duration(w.now * float64(time.Second)))
}

// step lets a tick pass.
func (w *world) step() {
	w.now += w.tick
	w.calls, w.spare = w.spare[:0], w.calls
	for _, c := range w.spare {
		switch {
		case c.at > w.now:
			w.calls = append(w.calls, c)
		case w.letsIn(&c):
			w.waiting = append(w.waiting, guest{session: c.session, call: c, came: w.now})
		default:
			if c.again == 0 {
				c.first = w.now
			}
			c.at, c.again = w.now+math.Exp2(float64(c.again)), c.again+1
			w.calls = append(w.calls, c)
		}
	}
	for _, c := range w.serve() {
		if c.number > 0 {
			w.took[c.number] = w.now - c.since
		}
		if c.hammer {
			c.at, c.again = w.now, 0
			w.calls = append(w.calls, c)
		}
	}
	every := Soon
	if w.state.On() {
		every = Every
	}
	if int(w.now/w.tick+0.5)%int(every.Seconds()/w.tick+0.5) == 0 {
		w.look()
	}
}

// letsIn does what the kernel does. Postfix's queue has as many places as there may be processes.
func (w *world) letsIn(c *call) bool {
	if len(w.waiting) > w.room {
		return false
	}
	if !c.stranger || !w.state.On() {
		return true
	}
	waited := 0.
	if c.again > 0 {
		waited = math.Floor(w.now - c.first)
	}
	idle := max(0, int(w.processes)-len(w.served)) // they take at once who comes
	return w.luck.Float64() < w.state.Share*(1+waited)*(1+waited) && len(w.waiting)-idle < w.state.Queue()
}

// look does what the agent does.
func (w *world) look() {
	c := Count{Served: len(w.served), Owed: w.busy(), Waiting: len(w.waiting), Ended: w.ended, Idle: w.idle / max(w.passed, w.tick)}
	if w.quiet <= Lately.Seconds() {
		c.Answered = 1
	}
	w.ended, w.idle, w.passed = 0, 0, 0
	for _, list := range [][]guest{w.served, w.waiting} {
		for i := range list {
			if list[i].stranger {
				c.Strangers++
			}
		}
	}
	if w.off {
		return
	}
	w.state = w.watch.Look(w.time(), c)
	if w.state.On() {
		w.bounce(c)
	}
}

// bounce ends sessions as the agent does. Honest strangers come again after five minutes, as mail servers do.
func (w *world) bounce(c Count) {
	again := func(g *guest) {
		if c := g.call; !c.hammer {
			c.at, c.again = w.now+300, 0
			w.calls = append(w.calls, c)
			w.sent++
		}
	}
	waiting, long := w.waiting[:0], 0
	for _, g := range w.waiting {
		if g.stranger && w.now-g.came > 0.3 {
			if long++; long > w.state.Queue() {
				again(&g)
				continue
			}
		}
		waiting = append(waiting, g)
	}
	w.waiting = waiting
	if c.Strangers <= w.state.Many() {
		return
	}
	wanted := len(w.waiting) > 0 && c.Strangers > w.state.Most()
	for i := range w.served {
		g := &w.served[i]
		long, short := 10., 2.
		if g.talk > 100 { // it has said nothing yet
			long, short = 3, 1
		}
		if g.stranger && (g.silent >= long || wanted && g.silent >= short) {
			g.talk, g.stranger = 0, false // ended, and not by itself
			again(g)
		}
	}
}

// serve serves for a tick, and returns whose sessions are over.
func (s *server) serve() []call {
	tick := s.tick
	s.over = s.over[:0]
	if s.down {
		return nil
	}
	if need := float64(len(s.served) + len(s.waiting)); need > s.processes {
		s.processes = min(s.processes+s.forks*tick, float64(s.room), need)
	} else {
		s.processes -= (s.processes - need) * tick / 100 // Postfix's max_idle
	}
	for len(s.waiting) > 0 && len(s.served) < int(s.processes) {
		s.served = append(s.served, s.waiting[0])
		s.waiting = s.waiting[1:]
	}
	busy := s.busy()
	s.passed, s.quiet = s.passed+tick, s.quiet+tick
	if s.stalled {
		return nil
	}
	s.idle += max(0, 1-float64(busy)/s.cores) * tick
	each := tick * min(1, s.cores/float64(max(busy, 1)))
	left := s.served[:0]
	for _, g := range s.served {
		if g.work > 0 {
			if g.work -= each; g.work <= 0 {
				s.quiet = 0
			}
		} else {
			g.talk, g.silent = g.talk-tick, g.silent+tick
		}
		if g.work > 0 || g.talk > 0 {
			left = append(left, g)
			continue
		}
		if g.stranger {
			s.ended, s.total = s.ended+1, s.total+1
		}
		s.over = append(s.over, g.call)
	}
	s.served = left
	return s.over
}

// busy is how many sessions want a processor.
func (s *server) busy() (n int) {
	for i := range s.served {
		if s.served[i].work > 0 {
			n++
		}
	}
	return n
}
