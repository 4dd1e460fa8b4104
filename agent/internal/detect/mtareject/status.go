package mtareject

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// confirmationStats counts the answers of a list that confirmed or contradicted the MTA's rejections.
type confirmationStats struct {
	lastErrorAt            int64   // Unix time at which the MTA last rejected a client because the list returned an error
	unconfirmed, confirmed float32 // numbers of answers that contradicted and that confirmed a rejection
}

// RecordListError records that the MTA rejected a client because a list returned an error code.
func (t *Tracker) RecordListError(name string, at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.findOrAddListLocked(name); l != nil {
		l.lastRejected = max(l.lastRejected, at.Unix())
		l.stats.lastErrorAt = max(l.stats.lastErrorAt, at.Unix())
	}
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
	s := t.sources.get(a.Unmap())
	if s == nil || s.sessionCount == 0 {
		t.mu.Unlock()
		return ""
	}
	n, name, zone := s.sessionCount, s.list.Name, s.list.Zone
	t.mu.Unlock()
	text := fmt.Sprintf("the mail server rejected it as listed on %s in %s", name, hint.Count(int(n), "session", "sessions"))
	for _, l := range t.Status() {
		if l.Zone == zone && l.Problem != "" {
			text += ", but the listing cannot be confirmed: " + l.Problem
		}
	}
	return text
}

// RejectsByUnknownLists reports whether postscreen has rejected a client by DNSBL in the last day although no list is
// known. With the drop action it does not log the lists, so only its configuration names them.
func (t *Tracker) RejectsByUnknownLists() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.opts.Now().Sub(time.Unix(t.lastUnnamedRejection, 0)) < 24*time.Hour && len(t.listsInUseLocked()) == 0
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
		f, v4 := &l.stats, s.IPv4
		switch {
		case now.Unix()-f.lastErrorAt < int64(listErrorTTL/time.Second):
			s.Problem = "the list returns an error code to the mail server, which then rejects every client"
			s.Hint = fmt.Sprintf("give the mail server its own resolver, and reject only on valid return codes; in Postfix, use reject_rbl_client %s=127.0.0.[2..11]", l.Name)
		case l.IsMissingKey():
			s.Problem, s.Hint = "mxshield does not have the list's access key", "add the list and its key_file to dns.lists"
		case v4.State == dnslist.Suspended:
			s.Problem, s.Hint = v4.Reason, v4.Hint
		case f.unconfirmed >= minUnconfirmedRejections && f.unconfirmed > f.confirmed:
			s.Problem, s.Hint = "mxshield's own queries do not confirm the listings", "set dns.resolvers to the resolver that the mail server uses"
		case l.hasExceptions():
			s.NoBlockReason = "the mail server also accepts mail from clients on this list, possibly for other recipients"
		default:
			s.CanBlock = l.healthy
		}
		all = append(all, s)
	}
	return all
}
