package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// SpeaksFirst says whether the last event was accepted mail or a login, and the first one of its source on that day. A login is also
// first if the name is new there. So whoever counts days need not look at each message.
func (s *Scorer) SpeaksFirst() bool { return s.first }

// firstToday is for SpeaksFirst. The record must have been brought forward to the time of the event.
func (r *record) firstToday(e *maillog.Event, at uint32) bool {
	flag, known := uint8(flagMail), true
	if e.Kind == maillog.AuthSuccess {
		flag, known = flagLogin, r.readers.Has(e.User)
	}
	if at/86400 != r.at/86400 { // an older log is read
		return true
	}
	was := r.flags & flag
	r.flags |= flag
	return was == 0 || !known
}

// Ours says whether one of our own users wrote the message of an event Written: somebody who logged in, or who gets mail here.
func (s *Scorer) Ours(e *maillog.Event) bool { return s.site.ours(e) }

func (x *site) ours(e *maillog.Event) bool {
	who := uint32(e.User >> 32)
	return who != 0 && (e.Submission || x.readers.has(who))
}

// EachSender calls visit for the sources that have credit for accepted mail, with the number of messages and when they were last active.
func (s *Scorer) EachSender(visit func(a netip.Addr, messages uint32, last time.Time)) {
	for slot := range s.sources.used {
		if r := s.sources.rec(slot); r.messages() > 0 {
			visit(s.keys.prefix(s.sources.keyAt(slot)).Addr(), r.messages(), when(r.at))
		}
	}
}
