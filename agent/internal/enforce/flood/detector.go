package flood

import "time"

// This file detects that unknown clients overload the mail server, and computes the share of them to admit.
//
// The mail server is full when connections wait for a process, do not become fewer, and all processes are taken. If most of its sessions
// are strangers', that is a flood. It is one sooner if more strangers come in a moment than may have a process, and do not become fewer. From then on
// strangers get half of the pace that the full server had, and at most three quarters of its processes. That leaves room for known senders. The flood is
// over when all strangers could be let in for half a minute.
//
// A Detector counts nothing itself and has no clock: it is told what was counted, and when.

// Every is how often to look in a flood, and Soon while one may begin: until it is noticed, known senders are turned away. Rarely is for all other times.
const (
	Every  = 200 * time.Millisecond
	Soon   = 100 * time.Millisecond
	Rarely = 500 * time.Millisecond
)

// Lately is for [Count].Answered.
const Lately = 2 * Every

const (
	overAfter = 30 * time.Second

	// Parts of the processes. When strangers have more than the first, fewer are let in; from the second on none.
	freeRoom, fullRoom = 0.5, 0.75
	queueRoom          = 0.02 // so many connections may wait before no more strangers are let in

	crowdedLooks = 3    // in a row; a mail server that was just started has a crowd too
	served       = 0.95 // from one look to the next, honest strangers who came at once become fewer than that
)

// Count is what was counted at one look. While nobody waits and there is no flood, the zero Count will do.
type Count struct {
	Served    int     // sessions that have a process of the mail server
	Owed      int     // of these, those in which the client waits for the mail server's answer
	Answered  int     // ... and those in which the mail server spoke lately
	Waiting   int     // connections that wait for one
	Full      bool    // nobody can wait: the mail server turns clients away, or soon will
	Strangers int     // of both, those of strangers
	Ended     int     // sessions of strangers that have ended since the last look, without those that the agent ended
	Idle      float64 // how much of the processors was idle since the last look, 0 to 1
}

// State is what to do.
type State struct {
	Since time.Time // the flood began then; zero: there is none
	Share float64   // of the strangers is to be let in
	Room  int       // how many sessions the mail server can have at a time
}

// On says whether there is a flood.
func (s State) On() bool { return !s.Since.IsZero() }

// Queue is how many connections may wait for a process. While they do, no strangers are let in: known senders would wait behind them, and the
// kernel turns everybody away when its queue is full.
func (s State) Queue() int { return max(1, int(queueRoom*float64(s.Room))) }

// Many is how many of the processes strangers may have before fewer are let in, and Most is how many they may have.
func (s State) Many() int { return int(freeRoom * float64(s.Room)) }
func (s State) Most() int { return int(fullRoom * float64(s.Room)) }

// Detector judges what is counted. The zero Detector has seen nothing. It is for one goroutine.
type Detector struct {
	Limit int // of the mail server's processes; 0: not known, then the most that was seen counts

	state     State
	last      time.Time // look
	queue     queue
	crowded   int       // looks in a row at which it was
	strangers int       // at the last look
	pace      pace      // of strangers, in a flood
	allIn     time.Time // since when all are let in
}

// On says whether there is a flood.
func (w *Detector) On() bool { return w.state.On() }

// Look takes in a count and returns what to do until the next.
func (w *Detector) Look(now time.Time, c Count) State {
	took := now.Sub(w.last)
	w.last = now
	if w.state.On() {
		w.follow(now, took, c)
		return w.state
	}
	full := w.queue.overflows(now, c, w.Limit) || c.Full
	if w.crowded++; !w.isCrowded(now, c) {
		w.crowded = 0
	}
	w.strangers = c.Strangers
	if full && 2*c.Strangers > c.Served+c.Waiting || w.crowded == crowdedLooks {
		*w = Detector{Limit: w.Limit, state: State{Since: now, Share: firstShare}, last: now, pace: newPace(now)}
		w.learnRoom(c)
	}
	return w.state
}

// isCrowded says whether strangers who came in a moment want all the processes that they may have, and do not become fewer.
func (w *Detector) isCrowded(now time.Time, c Count) bool {
	return w.Limit > 0 && w.queue.rush && c.Strangers >= State{Room: w.Limit}.Most() && float64(c.Strangers) > served*float64(w.strangers) &&
		!w.queue.standstill(now, c) && now.Sub(w.queue.again) >= recovers
}

// follow sets the share in a flood, and ends it.
func (w *Detector) follow(now time.Time, took time.Duration, c Count) {
	w.learnRoom(c)
	room := float64(w.state.Room)
	w.pace.look(now, took, c, room)
	free := (fullRoom - float64(c.Strangers)/room) / (fullRoom - freeRoom)
	w.state.Share = w.pace.share * min(max(free, 0), 1)
	switch {
	case w.state.Share < 1, c.Waiting >= w.state.Queue():
		w.allIn = time.Time{}
	case w.allIn.IsZero():
		w.allIn = now
	case now.Sub(w.allIn) >= overAfter:
		*w = Detector{Limit: w.Limit, last: now}
	}
}

// learnRoom notes how many sessions the server can have.
func (w *Detector) learnRoom(c Count) {
	if w.state.Room = max(w.state.Room, c.Served); w.Limit > 0 {
		w.state.Room = w.Limit
	}
}
