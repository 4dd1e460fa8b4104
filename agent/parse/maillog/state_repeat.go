package maillog

import "net/netip"

// A sessionID identifies a session of a client.
type sessionID struct {
	Client netip.Addr `json:"client,omitzero"`
	Key    uint64     `json:"key,omitzero"` // hash of a queue ID or port; noSession if the log has none
}

// A repeatDetector remembers the latest event of one kind in each of up to maxSessions sessions, so that the next one
// can be treated as a repeat rather than a new offence. For example, a message with five recipients yields five
// rejections for relaying, but is only one attempt.
type repeatDetector struct {
	table[sessionID, latestEvent]
}

type latestEvent struct {
	Sender uint32 `json:"sender,omitzero"`
	At     int64  `json:"at,omitzero"` // Unix time
}

// matchAndRecord reports whether e repeats the latest event of its session, and then records e.
func (d *repeatDetector) matchAndRecord(e *Event, session uint64) bool {
	repeats := d.matchesLatest(e, session)
	latest := d.Touch(sessionID{e.Source, session}, maxSessions)
	*latest = latestEvent{Sender: e.Sender, At: e.Time.Unix()}
	return repeats
}

// matchesLatest reports whether the latest event of the client's session had the same Sender as e. If the log
// identifies no session, the caller passes noSession, and the two events must have occurred in the same second.
func (d *repeatDetector) matchesLatest(e *Event, session uint64) bool {
	latest := d.Get(sessionID{e.Source, session})
	if latest == nil || latest.Sender != e.Sender {
		return false
	}

	age := e.Time.Unix() - latest.At
	if session == noSession {
		return age == 0
	}
	return age <= maxSessionSeconds // a later session may use the same port
}
