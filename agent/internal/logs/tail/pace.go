package tail

import (
	"context"
	"sync"
	"time"
)

// Pace keeps files in step while their old lines are read, because two logs of a host may tell of the same event. By the stamps
// of its lines, no file gets further ahead of another than about twice paceSlack. A file takes part until its end is reached for
// the first time, or it cannot be read.
type Pace struct {
	stamp Stamp

	mu    sync.Mutex
	at    map[string]time.Time // the time that each file has reached, by ID; zero: it has not begun
	moved chan struct{}        // closed when one of them changes
}

// paceSlack is also the time between the first and the last line of a batch at most.
const paceSlack = 30 * time.Second

// NewPace returns a Pace. NewFile adds a file to it if it is in the options. Each of them must run, or the others wait forever.
// stamp reads when a line was written.
func NewPace(stamp Stamp) *Pace {
	return &Pace{stamp: stamp, at: map[string]time.Time{}, moved: make(chan struct{})}
}

func (p *Pace) join(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.at[id] = time.Time{}
}

func (p *Pace) leave(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.at[id]; ok {
		delete(p.at, id)
		p.movedLocked()
	}
}

func (p *Pace) movedLocked() {
	close(p.moved)
	p.moved = make(chan struct{})
}

// when returns the stamp of a line. zone is for a stamp that names none. ok is false without a stamp, or without another file to wait for.
func (p *Pace) when(line []byte, zone *time.Location) (time.Time, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.at) < 2 {
		return time.Time{}, false
	}
	return p.stamp(line, time.Now().In(zone))
}

// wait returns when no other file is more than paceSlack behind t.
func (p *Pace) wait(ctx context.Context, id string, t time.Time) error {
	for {
		p.mu.Lock()
		if t.After(p.at[id]) {
			p.at[id] = t
			p.movedLocked()
		}
		behind := false
		for other, at := range p.at {
			behind = behind || other != id && t.Sub(at) > paceSlack
		}
		moved := p.moved
		p.mu.Unlock()
		if !behind {
			return nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
