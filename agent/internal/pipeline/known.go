package pipeline

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// noteKnownLocked takes in an event that may make its source known. The scorer must have seen it.
func (p *Pipeline) noteKnownLocked(e *maillog.Event, now time.Time) {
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
