package mtareject

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file describes the rejections of one source, and why they have caused no block.

// DescribeRejection describes the MTA's DNSBL rejections of a source in the last 12 to 24 hours. It returns "" if there
// were none. An example is "the mail server rejected it as listed on bl.example in 3 sessions".
func (t *Tracker) DescribeRejection(a netip.Addr) string {
	source, name, zones := t.lastRejection(a)
	text := source.describe(name)
	if text == "" || !source.last.mayCauseBlock() {
		return text
	}
	return text + t.describeLimits(&source, zones)
}

// DescribeRejectionBriefly is like DescribeRejection, but does not tell why the rejections have caused no block.
func (t *Tracker) DescribeRejectionBriefly(a netip.Addr) string {
	source, name, _ := t.lastRejection(a)
	return source.describe(name)
}

// WhyNotBlocked tells why the rejections of a source that is not blocked have caused no block, and returns the time of
// the last one. It returns "" if there were none, or if the MTA has accepted the source since. t may be nil.
func (t *Tracker) WhyNotBlocked(a netip.Addr, isKnownClient bool) (reason string, last time.Time) {
	if t == nil {
		return "", time.Time{}
	}

	const anyAge = math.MaxInt64
	source, name, zones := t.lastRejectionWithin(a, anyAge)
	text := source.describe(name)
	if text == "" || source.accepted {
		return "", time.Time{}
	}

	last = time.Unix(source.lastLogged, 0)
	limits := t.describeLimits(&source, zones)
	switch {
	case !t.isRecent(source.lastLogged, maxEventAgeSeconds*time.Second):
		text += ", but that was logged at " + control.LocalTime(last) + ", too long ago to cause a block"
	case !source.last.mayCauseBlock():
		text += ", and that causes no block"
	case limits != "" && source.sessionCount < minSessions:
		text += limits + ", and a block also needs a second session"
	case limits != "":
		text += limits
	case isKnownClient:
		text += ", but that does not block a client that has delivered mail or logged in"
	case len(zones) == 0:
		text += ", but this node uses no DNSBL that can confirm that; see dns.lists"
	case a.Unmap().Is6() && t.lackIPv6(zones):
		text += ", but the listing cannot be confirmed: the list has no test entry for IPv6 (RFC 5782)"
	case source.sessionCount < minSessions:
		text += ", but a block needs a second session"
	case source.confirmedBy == nil:
		text += ", but a block needs a query that confirms the listing (in a replay, --trust-lists)"
	default:
		text += ", but only a new rejection can cause a block"
	}
	return text, last
}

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

// lackIPv6 reports whether none of the given lists is queried for IPv6 addresses.
func (t *Tracker) lackIPv6(zones []string) bool {
	unsupported := 0
	for _, list := range t.Status() {
		if list.IPv6.State == dnslist.Unsupported && slices.Contains(zones, list.Zone) {
			unsupported++
		}
	}
	return unsupported == len(zones)
}

// describe tells what the MTA has done with the source, which the list with the given name may have caused.
func (s *rejectedSource) describe(name string) string {
	switch s.last.kind {
	case noRejection:
		return ""
	case unexplained, awaitsListings:
		isListed := s.last.kind == unexplained || s.confirmedBy != nil
		if !isListed || s.accepted {
			return ""
		}
	case listError:
		return "the mail server rejected it because " + s.last.name + " returned an error code; " +
			"the client is not at fault"
	case deferral:
		return "the mail server deferred its mail because of a DNSBL"
	case postscreenIgnored:
		return "it failed postscreen's DNSBL test, whose result Postfix is set to ignore"
	case noEvidence:
		cause := cmp.Or(s.last.name, "a blocklist, which may be a list of clients, domains or file types")
		return "the mail server rejected mail from it because of " + cause
	}

	sessions := hint.Count(int(s.sessionCount), "session", "sessions")
	text := fmt.Sprintf("the mail server rejected it as listed on %s in %s", cmp.Or(name, "a DNSBL"), sessions)
	if name == "" && s.last.kind == byPostscreen {
		text = "it failed postscreen's DNSBL test in " + sessions
	}
	if s.last.isUnexplained() {
		text = fmt.Sprintf("the mail server rejected it in %s, while it was listed on %s",
			sessions, cmp.Or(name, "a DNSBL"))
	}
	return text
}

// describeLimits returns a clause for each exception or fault that keeps the given lists from blocking a source.
func (t *Tracker) describeLimits(source *rejectedSource, zones []string) (text string) {
	if source.exempt {
		return ", but also accepted it in between, so that causes no block"
	}

	for _, list := range t.Status() {
		isAboutOthers := list.Hint == port25Hint && !source.isResidential
		if list.Reason == "" || isAboutOthers || !slices.Contains(zones, list.Zone) {
			continue
		}

		switch {
		case list.IsFault && len(zones) == 1:
			text += ", but the listing cannot be confirmed: " + list.Reason
		case list.IsFault:
			text += ", but " + list.Zone + " is not working: " + list.Reason
		case list.CanBlock:
			text += ", but " + list.Reason + control.Parenthesize(list.Hint)
		default:
			text += ", but " + list.Zone + " causes no blocks: " + list.Reason + control.Parenthesize(list.Hint)
		}
	}
	return text
}

// lastRejection returns a copy of the record of a source that was rejected in the last day, and the name of the list
// that caused the rejection. zones has the list that has confirmed it, or else those that can have caused it.
func (t *Tracker) lastRejection(a netip.Addr) (source rejectedSource, name string, zones []string) {
	return t.lastRejectionWithin(a, day)
}

func (t *Tracker) lastRejectionWithin(
	a netip.Addr, maxAge time.Duration,
) (source rejectedSource, name string, zones []string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	record := t.sources.get(a.Unmap())
	if record == nil || !t.isRecent(record.lastLogged, maxAge) {
		return rejectedSource{}, "", nil
	}

	for _, site := range t.attributeLocked(record.last).sites {
		if site.list == record.confirmedBy {
			return *record, site.list.Name, []string{site.zone}
		}
		zones = append(zones, site.zone)
	}
	if by := record.confirmedBy; by != nil && by.isNamed {
		zones = []string{by.Zone}
	}
	return *record, record.last.name, zones
}
