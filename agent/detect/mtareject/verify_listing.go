package mtareject

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

// A log line alone causes no block. This file repeats the MTA's DNSBL check with the agent's own queries, and reports a
// Rejection only if the answers would make the MTA reject the client again.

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

// confirmRequest is a queued request to confirm a rejection with DNSBL queries.
type confirmRequest struct {
	addr      netip.Addr
	rejection loggedRejection
}

// NextAssumedRejection dequeues the next rejection that awaits confirmation and returns it as if the DNSBL had
// confirmed it. It replaces Run when old logs are replayed, because a DNSBL cannot be queried about the past.
//
// A rejection that mentions no DNSBL is evidence only if the client's listings are known. Replay therefore shows no
// DNSBL block for such rejections.
func (t *Tracker) NextAssumedRejection() (r Rejection, ok bool) {
	var request confirmRequest
	select {
	case request = <-t.confirmRequests:
	default:
		return r, false
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	source := t.sources.get(request.addr)
	sites := t.confirmingCheckLocked(request.rejection).sites
	if source == nil || len(sites) == 0 || sites[0].list.hasExceptions() || !request.rejection.isEvidence() {
		return r, false
	}

	source.nextQueryAt = source.lastRejected + blockSeconds
	source.blockedAddr = request.addr
	return newRejection(request.addr, source, listing{list: sites[0].list}), true
}

// blockSeconds is how long a confirmed listing keeps a source out, until its block expires or it may try again.
const blockSeconds = int64(block.DNSBLTrialInterval / time.Second)

// A listing is a list's positive answer about a source.
type listing struct {
	list   *trackedList
	result dnslist.ListResult
}

func newRejection(a netip.Addr, s *rejectedSource, l listing) Rejection {
	r := Rejection{
		Source:      a,
		List:        l.list.Zone,
		Description: l.list.Name,
		Sessions:    int(s.sessionCount),
		First:       time.Unix(s.firstRejected, 0),
		Last:        time.Unix(s.lastRejected, 0),
	}

	r.Description += control.Parenthesize(l.result.Description)
	if l.result.Residential {
		r.List = cmp.Or(l.list.ResidentialZone(), r.List)
	}
	return r
}

// confirmRejection queries the lists for a source and calls onConfirmed if their answers justify the MTA's
// rejection.
func (t *Tracker) confirmRejection(ctx context.Context, request *confirmRequest, onConfirmed func(Rejection)) {
	isKnownSender := t.opts.HasAcceptedMail(request.addr)
	if isKnownSender && request.rejection.kind == unexplained {
		return // no block follows, and the listing is known
	}

	t.mu.Lock()
	check := t.confirmingCheckLocked(request.rejection)
	t.mu.Unlock()

	// A rejection that may have had another cause tells the circuit breaker nothing about the MTA's lists.
	isBreakerSample := isKnownSender && !request.rejection.isUnexplained()
	found, conclusive := t.queryLists(ctx, check, request.addr, isBreakerSample)
	if !conclusive {
		return
	}
	rejection, ok := t.recordAnswer(request.addr, check.sites, found)
	if !ok {
		return
	}

	// Update the set of lists that may cause blocks, which may not include this list yet.
	t.publishEnforcedLists()
	t.mu.Lock()
	isEnforced := slices.Contains(t.enforcedZones, rejection.List)
	t.mu.Unlock()
	if isEnforced {
		onConfirmed(rejection)
	}
}

// recordAnswer records what the lists answered about a source; found.list is nil if they did not confirm the rejection.
// It returns the Rejection if they did, and the source may still be blocked.
func (t *Tracker) recordAnswer(a netip.Addr, sites []weightedSite, found listing) (r Rejection, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	source := t.sources.get(a)
	if source == nil {
		return r, false
	}

	source.confirmedBy = found.list
	source.isResidential = found.result.Residential
	if found.list == nil {
		for _, site := range sites {
			if site.list.isBlamedBy(source.last.name) {
				site.list.unconfirmed++
			}
		}
		return r, false
	}

	if source.last.kind == awaitsListings {
		source.last.kind = unexplained
		if source.last.domain != 0 {
			t.rejectedDomains.Put(source.last.domain, true, maxGenerationSize)
		}
		t.countRejectionLocked(source, sites, "", source.lastRejected)
	}
	for _, site := range sites {
		site.list.confirmed++
	}
	if found.list.isBlamedBy(source.last.name) {
		found.list.LastRejected = max(found.list.LastRejected, source.lastRejected)
	}

	// Delay the next query, because in a dry run the source keeps connecting and the MTA keeps rejecting it.
	source.nextQueryAt = source.lastRejected + blockSeconds/2
	source.blockedAddr = a
	return newRejection(a, source, found), !source.exempt
}

// queryLists repeats the MTA's check. It queries the lists in turn until their weights reach the threshold, and skips
// those that fail. If the threshold is reached, found is the listing with the greatest weight, or a residential listing
// if one was needed. conclusive is false if the threshold was not reached and an answer is missing or
// ignored.
func (t *Tracker) queryLists(
	ctx context.Context, check dnsblCheck, a netip.Addr, isKnownSender bool,
) (found listing, conclusive bool) {
	t.mu.Lock()
	hasPort25Users := t.isRecent(t.lastPort25Login, port25LoginTTL)
	t.mu.Unlock()

	var residential listing
	var totalWeight, residentialWeight, greatestWeight int
	conclusive = len(check.sites) > 0
	for _, site := range check.sites {
		if !t.engine.HasList(site.zone) {
			t.updateEngineLists() // the list has just appeared, and Run may not have passed it to the engine yet
		}
		result := t.engine.QueryList(ctx, site.zone, a, isKnownSender)

		isIgnored := site.named != nil && len(result.Codes) > 0 && site.named.weigh(result.Codes) == 0
		conclusive = conclusive && result.FailureReason == "" && !isIgnored
		weight := site.weigh(result.Codes)
		if weight == 0 || isIgnored {
			continue
		}

		totalWeight += weight
		if result.Residential {
			residential = listing{site.list, result}
			residentialWeight += weight
		} else if weight > greatestWeight {
			found = listing{site.list, result}
			greatestWeight = weight
		}

		if found.list != nil && totalWeight-residentialWeight >= check.threshold {
			return found, true
		}
		if totalWeight >= check.threshold && !hasPort25Users {
			break // otherwise, only the other lists can cause a block
		}
	}

	if residential.list != nil && totalWeight >= check.threshold {
		return residential, true
	}
	return listing{}, conclusive
}
