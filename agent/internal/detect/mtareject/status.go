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

// confirmationStats counts the answers of a list that confirmed or contradicted the MTA's rejections.
type confirmationStats struct {
	lastErrorAt            int64   // Unix time at which the MTA last rejected a client because the list returned an error
	unconfirmed, confirmed float32 // numbers of answers that contradicted and that confirmed a rejection
}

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
// were none.
func (t *Tracker) DescribeRejection(a netip.Addr) string {
	t.mu.Lock()
	var s rejectedSource
	if p := t.sources.get(a.Unmap()); p != nil && t.withinDay(p.lastLogged) {
		s = *p
	}
	name := s.last.name
	var zones []string
	if !t.opts.RecordOnly && s.last.kind != 0 {
		for _, site := range t.attributeLocked(s.last).sites {
			if site.list == s.confirmedBy {
				name = site.list.Name
				zones = nil
				break
			}
			zones = append(zones, site.zone)
		}
	}
	t.mu.Unlock()
	switch s.last.kind {
	case 0:
		return ""
	case listError:
		return "the mail server rejected it because " + s.last.name + " returned an error code; the client is not at fault"
	case deferral:
		return "the mail server deferred its mail because of a DNSBL"
	case postscreenIgnored:
		return "it failed postscreen's DNSBL test, whose result Postfix is set to ignore"
	case noEvidence:
		return "the mail server rejected mail from it because of " + cmp.Or(s.last.name, "a DNSBL or a local blocklist")
	}
	sessions := hint.Count(int(s.sessionCount), "session", "sessions")
	text := fmt.Sprintf("the mail server rejected it as listed on %s in %s", cmp.Or(name, "a DNSBL"), sessions)
	if name == "" && s.last.kind == byPostscreen {
		text = "it failed postscreen's DNSBL test in " + sessions
	}
	for _, l := range t.Status() {
		switch {
		case l.Problem == "" || !slices.Contains(zones, l.Zone):
		case len(zones) == 1:
			text += ", but the listing cannot be confirmed: " + l.Problem
		default:
			text += ", but " + l.Zone + " is not working: " + l.Problem
		}
	}
	return text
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
	u := t.unattributed
	return t.withinDay(u.last) && !slices.ContainsFunc(t.listsInUseLocked(), func(l *trackedList) bool {
		return u.sources < minUnattributedSources || u.sources <= l.rejectedCount
	})
}

func (t *Tracker) withinDay(unix int64) bool {
	return t.opts.Now().Sub(time.Unix(unix, 0)) < 24*time.Hour
}

// Status returns the status of the lists in use.
func (t *Tracker) Status() (all []Status) {
	zones := map[string]dnslist.ZoneStatus{}
	for _, z := range t.engine.Status().Zones {
		zones[z.Zone] = z
	}
	now := t.opts.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.listsInUseLocked() {
		s := Status{ZoneStatus: zones[l.Zone]}
		s.Zone = l.Name
		f := &l.stats
		v4 := s.IPv4
		switch {
		case now.Unix()-f.lastErrorAt < int64(listErrorTTL/time.Second):
			s.Problem = "the list returns an error code to the mail server, which then rejects every client"
			s.Hint = fmt.Sprintf("give the mail server its own resolver, and reject only on valid return codes; in Postfix, use reject_rbl_client %s=127.0.0.[2..11]", l.Name)
		case l.IsMissingKey():
			s.Problem = "mxshield does not have the list's access key"
			s.Hint = "add the list and its key_file to dns.lists"
		case v4.State == dnslist.Suspended && !s.IsIPv6Only():
			s.Problem = v4.Reason
			s.Hint = v4.Hint
		case f.unconfirmed >= minUnconfirmedRejections && f.unconfirmed > f.confirmed:
			s.Problem = "mxshield's own queries do not confirm the listings"
			s.Hint = "set dns.resolvers to the resolver that the mail server uses"
		case l.hasExceptions():
			s.NoBlockReason = "the mail server also accepts mail from clients on this list, possibly for other recipients"
		case l.rejectedCount == 0 && t.withinDay(t.lastDeferral):
			s.NoBlockReason = "the mail server defers listed clients (4xx) instead of rejecting them"
		default:
			s.CanBlock = l.healthy
		}
		all = append(all, s)
	}
	return all
}
