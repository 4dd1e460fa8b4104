package maillog

import "net/netip"

// A repeatDetector remembers the latest event of one kind, so that a following event from the same client and session
// can be treated as a repeat rather than a new offence.
type repeatDetector struct {
	source      netip.Addr
	session     uint64
	sender      uint32
	lastEventAt int64 // Unix time of the event
}

// isRepeat records e and reports whether the previous event came from the same client and session, and had the
// same Sender. If the log identifies no session, the caller passes 0, and the two events must have occurred in the same
// second.
func (l *repeatDetector) isRepeat(e *Event, session uint64) bool {
	was, at := *l, e.Time.Unix()
	*l = repeatDetector{e.Source, session, e.Sender, at}
	return was.source == e.Source && was.session == session && was.sender == e.Sender && (session != 0 || was.lastEventAt == at)
}
