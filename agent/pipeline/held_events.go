package pipeline

import (
	"time"

	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The parser holds back some offences, because the rest of their session may show that they are harmless; see
// maillog.Options.HoldEvents. This file releases and processes them. In each function, e is a buffer for the event.

// heldEventInterval is how often the deadlines of held events are checked while no lines arrive.
const heldEventInterval = 500 * time.Millisecond

// releaseBeforeLocked processes the held events that are due before the next line.
func (p *Pipeline) releaseBeforeLocked(next []byte, readTime time.Time, e *maillog.Event, clock *engine.Clock) {
	defer p.opts.Panics.Recover("log line", next)
	for {
		line := p.parser.ReleaseBefore(next, readTime, e)
		if line == nil {
			return
		}
		p.processEventLocked(line, e, clock)
	}
}

// releaseDueLocked processes the held events that are due at the given time.
func (p *Pipeline) releaseDueLocked(now time.Time, e *maillog.Event, clock *engine.Clock) {
	defer p.opts.Panics.Recover("log line", nil)
	for {
		line := p.parser.ReleaseAt(now, e)
		if line == nil {
			return
		}
		p.parserUnsaved = true
		p.processEventLocked(line, e, clock)
	}
}

// releaseWhileIdle processes the held events that are due, and reports whether any others remain.
func (p *Pipeline) releaseWhileIdle() (remaining bool) {
	p.opts.State.BeginLines() // an event may lead to Driver.Submit; see Pipeline.mu
	defer p.opts.State.EndLinesWithoutCheckpoint()

	clock := p.driver.clock()
	p.mu.Lock()
	defer p.mu.Unlock()
	var e maillog.Event
	p.releaseDueLocked(clock.Now, &e, clock)
	return p.parser.HasHeldEvents()
}
