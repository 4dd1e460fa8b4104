package mtareject

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// Status describes a DNSBL that the MTA uses to reject clients.
type Status struct {
	dnslist.ZoneStatus
	CanBlock      bool   // whether a listing on this DNSBL can cause a block
	NoBlockReason string // reason why the list causes no blocks although it works
	Problem       string // why the list's rejections cannot be confirmed
	Hint          string
}

const (
	listErrorTTL = time.Hour // how long the status reports a list error after it was last logged
	// minUnconfirmedRejections is the number of MTA rejections that a list's answers must contradict before the status
	// reports a problem. A few contradictions are normal: the source may have been delisted, or the MTA may cache the
	// listing longer.
	minUnconfirmedRejections = 10
)

// DescribeRejection describes the MTA's DNSBL rejections of a source in the last 12 to 24 hours. It returns "" if there
// were none. An example is "the mail server rejected it as listed on bl.example in 3 sessions".
func (t *Tracker) DescribeRejection(a netip.Addr) string {
	source, name, zones := t.lastRejection(a)
	switch source.last.kind {
	case noRejection:
		return ""
	case listError:
		return "the mail server rejected it because " + source.last.name + " returned an error code; " +
			"the client is not at fault"
	case deferral:
		return "the mail server deferred its mail because of a DNSBL"
	case postscreenIgnored:
		return "it failed postscreen's DNSBL test, whose result Postfix is set to ignore"
	case noEvidence:
		cause := cmp.Or(source.last.name, "a DNSBL or a local blocklist")
		return "the mail server rejected mail from it because of " + cause
	}

	sessions := hint.Count(int(source.sessionCount), "session", "sessions")
	text := fmt.Sprintf("the mail server rejected it as listed on %s in %s", cmp.Or(name, "a DNSBL"), sessions)
	if name == "" && source.last.kind == byPostscreen {
		text = "it failed postscreen's DNSBL test in " + sessions
	}

	// If a list that may have caused the rejections is faulty, explain why no block follows.
	for _, list := range t.Status() {
		if list.Problem == "" || !slices.Contains(zones, list.Zone) {
			continue
		}
		if len(zones) == 1 {
			text += ", but the listing cannot be confirmed: " + list.Problem
		} else {
			text += ", but " + list.Zone + " is not working: " + list.Problem
		}
	}
	return text
}

// lastRejection returns a copy of the record of a source that was rejected in the last day, and the name of the list
// that caused the rejection. If no list has confirmed it, zones has the lists that can have caused it.
func (t *Tracker) lastRejection(a netip.Addr) (source rejectedSource, name string, zones []string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	record := t.sources.get(a.Unmap())
	if record == nil || !t.isRecent(record.lastLogged, day) {
		return rejectedSource{}, "", nil
	}

	if !t.opts.RecordOnly {
		for _, site := range t.attributeLocked(record.last).sites {
			if site.list == record.confirmedBy {
				return *record, site.list.Name, nil
			}
			zones = append(zones, site.zone)
		}
	}
	return *record, record.last.name, zones
}

// Confirms reports whether the Tracker confirms rejections, rather than only recording them.
func (t *Tracker) Confirms() bool { return t != nil && !t.opts.RecordOnly }

// minUnattributedSources is the number of sources whose rejections must name no list before that is reported although
// other lists are known.
const minUnattributedSources = 10

// RejectsByUnknownLists reports whether the MTA has rejected a client in the last day because of a DNSBL that neither
// its log nor its settings name, and whether that is true of most of its DNSBL rejections.
func (t *Tracker) RejectsByUnknownLists() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isRecent(t.unattributed.last, day) {
		return false
	}

	// If a list is known, the unattributed rejections matter only if they are many, and more than those of any list.
	sources := t.unattributed.sources
	for _, list := range t.listsInUseLocked() {
		outweighsList := sources >= minUnattributedSources && sources > list.Rejected
		if !outweighsList {
			return false
		}
	}
	return true
}

// Status returns the status of the lists in use.
func (t *Tracker) Status() (all []Status) {
	zones := map[string]dnslist.ZoneStatus{}
	for _, z := range t.engine.Status().Zones {
		zones[z.Zone] = z
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, list := range t.listsInUseLocked() {
		status := Status{ZoneStatus: zones[list.Zone]}
		status.Zone = list.Name

		v4 := status.IPv4
		switch {
		case t.isRecent(list.lastErrorAt, listErrorTTL):
			status.Problem = "the list returns an error code to the mail server, which then rejects every client"
			status.Hint = "give the mail server its own resolver, and reject only on valid return codes; " +
				"in Postfix, use reject_rbl_client " + list.Name + "=127.0.0.[2..11]"
		case list.IsMissingKey():
			status.Problem = "mxshield does not have the list's access key"
			status.Hint = "add the list and its key_file to dns.lists"
		case v4.State == dnslist.Suspended && !status.IsIPv6Only():
			status.Problem = v4.Reason
			status.Hint = v4.Hint
		case list.unconfirmed >= minUnconfirmedRejections && list.unconfirmed > list.confirmed:
			status.Problem = "mxshield's own queries do not confirm the listings"
			status.Hint = "set dns.resolvers to the resolver that the mail server uses"
		case list.hasExceptions():
			status.NoBlockReason = "the mail server also accepts mail from clients on this list, " +
				"possibly for other recipients"
		case list.Rejected == 0 && t.isRecent(t.lastDeferral, day):
			status.NoBlockReason = "the mail server defers listed clients (4xx) instead of rejecting them"
		default:
			status.CanBlock = list.OK
		}
		all = append(all, status)
	}
	return all
}
