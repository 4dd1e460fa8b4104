package pipeline

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file processes the events that the parser has held back; see maillog.Options.HoldEvents.

// heldEventInterval is how often the deadlines of held events are checked while no lines arrive.
const heldEventInterval = 500 * time.Millisecond

// releaseBeforeLocked processes the held events that are due before the next line.
func (p *Pipeline) releaseBeforeLocked(next []byte, read time.Time, e *maillog.Event, at *engine.Clock) {
	defer p.opts.Panics.Recover("log line", next)
	for {
		line := p.parser.ReleaseBefore(next, read, e)
		if line == nil {
			return
		}
		p.processEventLocked(line, e, at)
	}
}

// releaseDueLocked processes the held events that are due at the given time.
func (p *Pipeline) releaseDueLocked(now time.Time, e *maillog.Event, at *engine.Clock) {
	defer p.opts.Panics.Recover("log line", nil)
	for {
		line := p.parser.ReleaseAt(now, e)
		if line == nil {
			return
		}
		p.parserUnsaved = true
		p.processEventLocked(line, e, at)
	}
}

// releaseWhileIdle processes the held events that are due, and reports whether any others remain.
func (p *Pipeline) releaseWhileIdle() (remaining bool) {
	p.opts.State.BeginChange()
	defer p.opts.State.EndChange()

	at := p.driver.clock()
	p.mu.Lock()
	defer p.mu.Unlock()
	var e maillog.Event
	p.releaseDueLocked(at.Now, &e, at)
	return p.parser.HasHeldEvents()
}
