package flood

import "time"

const (
	firstShare = 1. / 8
	leastShare = 1. / 64
	fall, rise = 0.5, 4 // how much the share changes in a second, at most

	paceShare = 0.5 // of the full server's pace is for strangers

	// The least pace of a full server: sessions a second for each of its first hundred processes. If fewer ended, the clients were silent, and
	// the server was not slow.
	leastPace = 0.4

	smoothing = 0.5 // of that pace, by each second in which it is measured
	growth    = 1.1 // of it, in a second in which it proves too low

	// It does so if that much of the processors is idle, or if strangers have hardly any of the processes: then the server is done with
	// them at once.
	idleEnough = 0.5
	heldFew    = 0.02
)

// pace finds the share of strangers to let in by how many of their sessions the server ends in a second. Their SYNs say nothing: anybody can
// forge them.
type pace struct {
	share float64
	set   time.Time // when share was

	best    float64 // sessions that the full server ends in a second; 0: not known
	full    tally   // what ended since share was set, while the server was full
	free    tally   // ... and while it was not
	wasFull bool    // at the last look
	crowded bool    // strangers had many of the processes since share was set
	idle    float64 // of the processors, smoothed
	held    float64 // sessions of strangers, smoothed
}

// A tally is how many sessions ended in how much time.
type tally struct {
	ended int
	took  time.Duration
}

func (t *tally) add(n int, d time.Duration) { t.ended += n; t.took += d }

// perSecond is 0 without time.
func (t *tally) perSecond() float64 {
	if t.took <= 0 {
		return 0
	}
	return float64(t.ended) / t.took.Seconds()
}

// newPace begins with a server that is full.
func newPace(now time.Time) pace { return pace{share: firstShare, set: now, wasFull: true} }

// look takes in what was counted, and sets the share once a second.
func (p *pace) look(now time.Time, took time.Duration, c Count, room float64) {
	if p.wasFull {
		p.full.add(c.Ended, took)
	} else {
		p.free.add(c.Ended, took)
	}
	p.wasFull = c.Waiting >= fewSessions || c.Full
	p.crowded = p.crowded || float64(c.Strangers) > freeRoom*room
	p.idle += (c.Idle - p.idle) / 8
	p.held += (float64(c.Strangers) - p.held) / 8
	if now.Sub(p.set) >= time.Second {
		p.measure(room)
		change := p.change()
		if p.crowded { // it is not for this share that few sessions end
			change = min(change, 1)
		}
		p.share = min(max(p.share*change, leastShare), 1)
		p.set, p.free, p.full, p.crowded = now, tally{}, tally{}, false
	}
}

// measure corrects the pace of the full server.
func (p *pace) measure(room float64) {
	switch {
	case p.full.took > 0 && p.best == 0:
		p.best = p.full.perSecond()
	case p.full.took > 0: // which may have been a moment
		p.best += (p.full.perSecond() - p.best) * smoothing * min(p.full.took.Seconds(), 1)
	case (p.idle > idleEnough || p.held < heldFew*room) && p.free.perSecond() > paceShare*p.best/2:
		p.best *= growth
	}
	if p.best > 0 {
		p.best = max(p.best, leastPace*min(room, 100))
	}
}

// change is by what the share has to change.
func (p *pace) change() float64 {
	now, goal := p.free.perSecond(), paceShare*p.best
	switch {
	case p.free.took >= p.full.took && (now == 0 || goal == 0):
		return rise
	case p.free.took >= p.full.took:
		return min(max(goal/now, fall), rise)
	case p.share >= firstShare: // too many were let in
		return fall
	}
	return 1 // what ends while the server is full was let in earlier, and says nothing about this share
}
