package maillog

import "net/netip"

// A repeatDetector remembers the latest event of one kind, in order to recognize the next one as part of the same
// mistake.
type repeatDetector struct {
	source      netip.Addr
	session     uint64
	lastEventAt int64 // Unix time of the event
}

// repeats records e and reports whether the previous event came from the same client and session. If the log
// identifies no session, session is 0 and the two events must be from the same second.
func (l *repeatDetector) repeats(e *Event, session uint64) bool {
	was, at := *l, e.Time.Unix()
	*l = repeatDetector{e.Source, session, at}
	return was.source == e.Source && was.session == session && (session != 0 || was.lastEventAt == at)
}
