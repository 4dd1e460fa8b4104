package pipeline

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// observeKnownLocked passes an event to the tracker of known senders. The scorer must have observed the event first.
func (p *Pipeline) observeKnownLocked(e *maillog.Event, now time.Time) {
	switch e.Kind {
	case maillog.Delivered, maillog.AuthSuccess:
		if !p.scorer.SpeaksFirst() {
			return
		}
	case maillog.Written:
		if !p.scorer.Ours(e) {
			return
		}
	}
	p.o.Known.Note(e, p.o.Table.Steady(now))
}
