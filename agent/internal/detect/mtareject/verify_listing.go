package mtareject

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// A Rejection is a DNSBL rejection by the MTA that the agent's own query has confirmed.
type Rejection struct {
	Source netip.Addr
	// List is the zone of the DNSBL without the access key. For a residential address, it is the zone that holds only
	// the DNSBL's residential ranges.
	List        string
	Description string // list name and meaning of the codes, as in "zen.spamhaus.org (XBL)"
	Sessions    int    // number of sessions in which the MTA rejected the source
	First, Last time.Time
}

// confirmRequest is a queued request to confirm a rejection with a DNSBL query.
type confirmRequest struct {
	addr netip.Addr
	list *trackedList
}

// NextAssumedRejection dequeues the next rejection that awaits confirmation and returns it as if the DNSBL had
// confirmed it. It replaces Run when old logs are replayed, because a DNSBL cannot be queried about the past.
func (t *Tracker) NextAssumedRejection() (r Rejection, ok bool) {
	select {
	case q := <-t.confirmRequests:
		t.mu.Lock()
		defer t.mu.Unlock()
		s := t.sources.get(q.addr)
		if s == nil || q.list.hasExceptions() {
			return r, false
		}
		s.nextQueryAt = s.lastRejected + int64(BlockDuration/time.Second)
		return q.rejection(s, dnslist.ListResult{}), true
	default:
		return r, false
	}
}

func (q *confirmRequest) rejection(s *rejectedSource, result dnslist.ListResult) Rejection {
	r := Rejection{Source: q.addr, List: q.list.Zone, Description: q.list.Name, Sessions: int(s.sessionCount), First: time.Unix(s.firstRejected, 0), Last: time.Unix(s.lastRejected, 0)}
	if result.Description != "" {
		r.Description += " (" + result.Description + ")"
	}
	if result.Residential {
		r.List = cmp.Or(q.list.ResidentialZone(), r.List)
	}
	return r
}

// parsedSite is a Site with a parsed filter.
type parsedSite struct {
	zone   string
	filter *dnslist.Pattern // nil matches any return code
	weight int
}

func parseSite(zone string, x *Site) parsedSite {
	s := parsedSite{zone: zone, weight: x.Weight}
	if x.Filter == "" {
		return s
	}
	if p, err := dnslist.ParsePattern(x.Filter); err == nil {
		s.filter = &p
	}
	return s
}

func (s *parsedSite) matches(codes []netip.Addr) bool {
	return len(codes) > 0 && (s.filter == nil || slices.ContainsFunc(codes, s.filter.Match))
}

// confirmRejection queries the lists for a source and calls Options.OnConfirmed if their answers justify the MTA's
// rejection.
func (t *Tracker) confirmRejection(ctx context.Context, q *confirmRequest) {
	known := t.opts.IsKnownSender(q.addr)
	if !t.engine.HasList(q.list.Zone) {
		t.updateEngineLists() // the list has just appeared in the log, and Run may not have passed it to the engine yet
	}
	result, rejected, conclusive := t.queryLists(ctx, q, known)
	t.mu.Lock()
	s := t.sources.get(q.addr)
	if !conclusive || s == nil || s.exempt {
		t.mu.Unlock()
		return
	}
	if !rejected {
		q.list.stats.unconfirmed++
		t.mu.Unlock()
		return
	}
	q.list.stats.confirmed++
	// Delay the next query, because in a dry run the source keeps connecting and the MTA keeps rejecting it.
	s.nextQueryAt = s.lastRejected + int64(BlockDuration/time.Second)/2
	s.blockedAddr = q.addr
	r := q.rejection(s, result)
	t.mu.Unlock()
	if known {
		return // a listed known sender is never blocked; only the MTA rejects it
	}
	// Update the set of lists that may cause blocks, which may not include this list yet.
	t.publishEnforcedLists()
	t.mu.Lock()
	blocks := slices.Contains(t.enforcedZones, r.List)
	t.mu.Unlock()
	if blocks {
		t.opts.OnConfirmed(r)
	}
}

// queryLists queries the DNSBL that caused a rejection and reports whether the answer justifies the rejection. If
// postscreen uses that DNSBL, it also queries postscreen's other DNSBLs until their weights reach postscreen's
// threshold. conclusive is false if a needed answer is missing.
func (t *Tracker) queryLists(ctx context.Context, q *confirmRequest, known bool) (result dnslist.ListResult, rejected, conclusive bool) {
	result = t.engine.QueryList(ctx, q.list.Zone, q.addr, known)
	if result.FailureReason != "" {
		return result, false, false
	}
	t.mu.Lock()
	sites, threshold := t.sites, max(1, t.postscreenThreshold)
	t.mu.Unlock()
	weigh := func(zone string, codes []netip.Addr) (sum int) {
		for _, s := range sites {
			if s.zone == zone && s.matches(codes) {
				sum += cmp.Or(s.weight, threshold) // weight 0 marks an smtpd DNSBL, where one listing causes a rejection
			}
		}
		return sum
	}
	named := func(s parsedSite) bool { return s.zone == q.list.Zone }
	if !slices.ContainsFunc(sites, named) { // the list appears only in the log, not in the settings
		return result, len(result.Codes) > 0, true
	}
	sum := weigh(q.list.Zone, result.Codes)
	if !slices.ContainsFunc(sites, func(s parsedSite) bool { return named(s) && s.weight > 0 }) {
		return result, sum >= threshold, true
	}
	conclusive = true
	queried := map[string]bool{q.list.Zone: true}
	for _, s := range sites {
		if sum >= threshold {
			return result, true, true
		}
		if s.weight > 0 && !queried[s.zone] {
			queried[s.zone] = true
			o := t.engine.QueryList(ctx, s.zone, q.addr, known)
			sum += weigh(s.zone, o.Codes)
			conclusive = conclusive && o.FailureReason == ""
		}
	}
	return result, sum >= threshold, conclusive || sum >= threshold
}
