package maillog

import "net/netip"

// lastSeen remembers the latest event of one kind, to recognize the next one as a part of the same mistake.
type lastSeen struct {
	source  netip.Addr
	session uint64
	at      int64 // Unix seconds
}

// repeats records e and reports whether the previous event came from the same client and session. If the log
// identifies no session, session is 0 and the two events must be from the same second.
func (l *lastSeen) repeats(e *Event, session uint64) bool {
	was, at := *l, e.Time.Unix()
	*l = lastSeen{e.Source, session, at}
	return was.source == e.Source && was.session == session && (session != 0 || was.at == at)
}
