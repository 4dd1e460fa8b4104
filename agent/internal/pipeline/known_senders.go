package pipeline

import (
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// trackKnownSenderLocked passes an event to the tracker of known senders. The scorer must have observed the event
// first.
func (p *Pipeline) trackKnownSenderLocked(e *maillog.Event, trustedNow time.Time) {
	switch e.Kind {
	case maillog.Delivered, maillog.AuthSuccess:
		if !p.scorer.WasFirstOfDay() {
			return
		}
	case maillog.OutboundDelivery:
		if !p.scorer.IsFromLocalUser(e) {
			return
		}
	}
	p.opts.KnownSenders.Observe(e, trustedNow)
}
