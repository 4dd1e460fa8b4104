package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// WasFirstOfDay reports whether the last observed event was its source's first accepted message or first login of the
// day. It also reports true for a login under a name that is new for the source. Callers that count a source's active
// days can skip all other events.
func (s *Scorer) WasFirstOfDay() bool { return s.lastEventWasFirstOfDay }

// markFirstOfDay records an accepted message or a login, and reports whether it is the source's first of the day or
// uses a new login name. The caller must already have applied decay up to the time of the event.
func (r *sourceRecord) markFirstOfDay(e *maillog.Event, at uint32) bool {
	if at/secondsPerDay != r.updatedAt/secondsPerDay { // the event is from an earlier day, as when old logs are read
		return true
	}

	flag := uint8(flagMailToday)
	isNewName := false
	if e.Kind == maillog.AuthSuccess {
		flag = flagLoginToday
		isNewName = !r.recipients.Has(e.User)
	}

	isFirst := r.flags&flag == 0
	r.flags |= flag
	return isFirst || isNewName
}

// IsFromLocalUser reports whether the message of an OutboundDelivery event was sent by a local user, meaning one who
// authenticated or who receives mail on this host. The event must be the last one that was observed.
func (s *Scorer) IsFromLocalUser(e *maillog.Event) bool {
	return s.site.isFromLocalUser(e, s.lastEventAt)
}

func (s *siteProfile) isFromLocalUser(e *maillog.Event, at uint32) bool {
	sender := nameKey(e.User)
	return sender.hash != 0 && (e.Submission || s.recipients.has(sender, at))
}

// EachSender calls visit for each source with credit for accepted mail, passing its message count and the time of its
// last activity.
func (s *Scorer) EachSender(visit func(a netip.Addr, messages uint32, last time.Time)) {
	for slot := range s.sources.usedSlots {
		r := s.sources.recordAt(slot)
		if messages := r.acceptedMessages(); messages > 0 {
			source := s.keys.prefix(s.sources.keyAt(slot))
			visit(source.Addr(), messages, timeFromUnix(r.updatedAt))
		}
	}
}
