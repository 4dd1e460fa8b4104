package mtareject

import (
	"net/netip"
	"time"
)

// RejectingList returns the DNSBL because of which the MTA last rejected a client permanently, the time of that
// rejection, and whether the MTA has accepted the client since. The name has no access key, and is empty if the list is
// unknown. The time is zero if the Tracker remembers no such rejection, or if its text mentions no DNSBL.
func (t *Tracker) RejectingList(a netip.Addr) (name string, at time.Time, isAcceptedSince bool) {
	source, name, zones := t.lastRejection(a)
	isSuperseded := source.accepted && source.lastLogged > source.lastRejected // as by a deferral
	if source.sessionCount == 0 || isSuperseded || source.last.isUnexplained() {
		return "", time.Time{}, false
	}

	if name == "" && len(zones) == 1 {
		name = zones[0]
	}
	return name, time.Unix(source.lastRejected, 0), source.accepted
}

// IsUnexplained reports whether the last rejection of a client that the Tracker remembers mentions no DNSBL.
func (t *Tracker) IsUnexplained(a netip.Addr) bool {
	source, _, _ := t.lastRejection(a)
	return source.last.isUnexplained()
}
