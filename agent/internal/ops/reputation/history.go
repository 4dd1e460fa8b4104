package reputation

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// This file keeps the long-term DNSBL history of the site's own addresses. It stores periods rather than individual
// results:
//
//   - when each DNSBL responded (in between, the agent was stopped or the DNSBL was broken);
//   - when each address was monitored;
//   - when each address was listed.
//
// An address was clean on a DNSBL whenever it was monitored, the DNSBL responded, and it was not listed.

const (
	// confirmationDelay is how long a DNSBL listing must last before it is recorded in the history. It exceeds the 15
	// minutes between DNSBL health checks, so a broken DNSBL that lists every address is detected first.
	confirmationDelay     = 16 * time.Minute
	minMonitoringGap      = 24 * time.Hour      // shorter interruptions in monitoring are not recorded
	unconfirmedListingTTL = 3 * time.Hour       // lifetime of a new listing if its DNSBL stops responding
	confirmedListingTTL   = 30 * 24 * time.Hour // lifetime of a confirmed listing if its DNSBL stops responding
)

// These limits bound the size of the history.
const (
	// maxHistoryPeriods limits the response periods kept per DNSBL and the monitoring periods kept per address.
	maxHistoryPeriods    = 500
	maxZones             = 64      // DNSBLs kept in the history, including those no longer used
	maxAddresses         = 16_384  // addresses kept, including those removed from the config
	maxListingsPerPair   = 50      // listings kept for each combination of address and DNSBL
	maxTotalListings     = 100_000 // listings kept for all addresses together
	maxDescriptionBytes  = 100     // length limit for a listing's description
	maxMessageCountYears = 20      // years for which message counts are kept
)

// A Period is a time span in which an address was monitored or a DNSBL responded. A zero Until means that it has not
// ended.
type Period struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until,omitzero"`
}

// A Listing is a period in which an address was listed on a DNSBL.
type Listing struct {
	List  string       `json:"list"`
	From  time.Time    `json:"from"`
	Until time.Time    `json:"until"`          // when the listing was last confirmed, or when it ended
	Open  bool         `json:"open,omitempty"` // no delisting has been seen yet
	Codes []netip.Addr `json:"codes,omitempty"`
	Words string       `json:"words,omitempty"`
}

// addressRecord is the stored history of one address.
type addressRecord struct {
	MonitoredPeriods []Period    // monitoring periods; the last is open while the address is configured
	Listings         []Listing   // DNSBL listings, oldest first
	MessagesByYear   map[int]int // messages accepted from the address, by year
}

// An OwnListing is a DNSBL listing of one of the site's own addresses.
type OwnListing struct {
	Address netip.Addr
	Listing
}

func (r *addressRecord) countMail(year, n int) {
	if r.MessagesByYear == nil {
		r.MessagesByYear = map[int]int{}
	}
	r.MessagesByYear[year] = max(0, r.MessagesByYear[year]+n)
	if len(r.MessagesByYear) > maxMessageCountYears {
		delete(r.MessagesByYear, slices.Min(slices.Collect(maps.Keys(r.MessagesByYear))))
	}
}

// historyStore holds the history of all addresses. Checker.mu guards it.
type historyStore struct {
	responsePeriodsByZone map[string][]Period
	addresses             map[netip.Addr]*addressRecord
	listingCount          int           // number of listings of all addresses
	maxGap                time.Duration // a longer pause between DNSBL responses starts a new period
	// changed is true if the history has changes that should be saved soon. Moving the end time of a period forward
	// does not count as such a change.
	changed bool
}

func newHistoryStore(interval time.Duration) *historyStore {
	return &historyStore{
		responsePeriodsByZone: map[string][]Period{},
		addresses:             map[netip.Addr]*addressRecord{},
		maxGap:                max(minMonitoringGap, 2*interval+time.Hour),
	}
}

// recordResult adds a DNSBL's result for the address a to the history. The since argument is when the DNSBL began to
// return this result.
func (h *historyStore) recordResult(a netip.Addr, ans dnslist.Answer, since, now time.Time) {
	if ans.Result == dnslist.NoIPv6 || ans.Result == dnslist.Unknown {
		return
	}
	h.extendResponsePeriod(ans.Zone, now)
	r := h.monitoredRecord(a, now)
	i := slices.IndexFunc(r.Listings, func(l Listing) bool { return l.Open && l.List == ans.Zone })
	lost := i >= 0 && now.Sub(r.Listings[i].Until) > h.maxGap
	switch {
	case ans.Result != dnslist.Listed && i >= 0:
		if !lost {
			r.Listings[i].Until = maxTime(r.Listings[i].Until, now)
		}
		r.Listings[i].Open = false
		h.changed = true
	case ans.Result != dnslist.Listed || now.Sub(since) < confirmationDelay:
	case i >= 0 && !lost:
		r.Listings[i].Until = maxTime(r.Listings[i].Until, now)
		r.Listings[i].Codes, r.Listings[i].Words = ans.Codes, truncateDescription(ans.Description)
	default:
		if lost {
			r.Listings[i].Open = false
			since = now
		}
		h.addListing(r, Listing{
			List:  ans.Zone,
			From:  since,
			Until: now,
			Open:  true,
			Codes: ans.Codes,
			Words: truncateDescription(ans.Description),
		})
	}
}

func truncateDescription(s string) string { return s[:min(len(s), maxDescriptionBytes)] }

func maxTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// extendResponsePeriod records that a DNSBL responded at the given time.
func (h *historyStore) extendResponsePeriod(list string, now time.Time) {
	all := h.responsePeriodsByZone[list]
	if n := len(all); n > 0 && now.Sub(all[n-1].Until) <= h.maxGap {
		all[n-1].Until = maxTime(all[n-1].Until, now)
		return
	}
	h.changed = true
	h.responsePeriodsByZone[list] = lastN(append(all, Period{now, now}), maxHistoryPeriods)
	if len(h.responsePeriodsByZone) > maxZones {
		delete(h.responsePeriodsByZone, slices.MinFunc(slices.Collect(maps.Keys(h.responsePeriodsByZone)), func(a, b string) int {
			return lastPeriodEnd(h.responsePeriodsByZone[a]).Compare(lastPeriodEnd(h.responsePeriodsByZone[b]))
		}))
	}
}

func lastN[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

func lastPeriodEnd(list []Period) time.Time {
	if len(list) == 0 {
		return time.Time{}
	}
	return list[len(list)-1].Until
}

// addListing appends a listing. If the address has too many listings on that DNSBL, the two closest in time are merged.
func (h *historyStore) addListing(r *addressRecord, l Listing) {
	h.changed = true
	r.Listings = append(r.Listings, l)
	h.listingCount++
	var same []int
	for i, x := range r.Listings {
		if x.List == l.List {
			same = append(same, i)
		}
	}
	if len(same) > maxListingsPerPair {
		at := 1
		for i := 1; i < len(same); i++ {
			if r.gapBefore(same, i) < r.gapBefore(same, at) {
				at = i
			}
		}
		first := &r.Listings[same[at-1]]
		second := r.Listings[same[at]]
		first.Until = second.Until
		first.Open = second.Open
		first.Codes = second.Codes
		first.Words = second.Words
		r.Listings = slices.Delete(r.Listings, same[at], same[at]+1)
		h.listingCount--
	}
	for h.listingCount > maxTotalListings {
		h.dropOldest()
	}
}

func (r *addressRecord) gapBefore(same []int, i int) time.Duration {
	return r.Listings[same[i]].From.Sub(r.Listings[same[i-1]].Until)
}

// dropOldest deletes the oldest 1% of all listings.
func (h *historyStore) dropOldest() {
	var all []time.Time
	for _, r := range h.addresses {
		for _, l := range r.Listings {
			all = append(all, l.Until)
		}
	}
	slices.SortFunc(all, time.Time.Compare)
	before := all[len(all)/100]
	for _, r := range h.addresses {
		n := len(r.Listings)
		r.Listings = slices.DeleteFunc(r.Listings, func(l Listing) bool { return !l.Until.After(before) })
		h.listingCount -= n - len(r.Listings)
	}
}

// updateMonitored runs at startup. It ends the monitoring period of each address that was removed from the config, and
// starts a new one for each address that was added back. Removed addresses keep their history.
func (h *historyStore) updateMonitored(own map[netip.Addr]*OwnAddress, now time.Time) {
	stopped := h.lastResponseTime()
	for a, r := range h.addresses {
		n := len(r.MonitoredPeriods)
		if n == 0 {
			continue
		}
		l := &r.MonitoredPeriods[n-1]
		if open := l.Until.IsZero(); open && own[a] == nil {
			l.Until = maxTime(l.From, stopped)
			h.changed = true
		} else if !open && own[a] != nil {
			r.MonitoredPeriods = lastN(append(r.MonitoredPeriods, Period{From: now}), maxHistoryPeriods)
			h.changed = true
		}
	}
	h.evictRemoved(own)
}

// lastResponseTime returns the time of the most recent response from any DNSBL.
func (h *historyStore) lastResponseTime() (t time.Time) {
	for _, list := range h.responsePeriodsByZone {
		t = maxTime(t, lastPeriodEnd(list))
	}
	return t
}

// evictRemoved keeps the history within its address limit by deleting the addresses that were removed from the config
// longest ago.
func (h *historyStore) evictRemoved(own map[netip.Addr]*OwnAddress) {
	more := len(h.addresses) - maxAddresses
	if more <= 0 {
		return
	}
	removed := slices.DeleteFunc(slices.Collect(maps.Keys(h.addresses)), func(a netip.Addr) bool { return own[a] != nil })
	slices.SortFunc(removed, func(a, b netip.Addr) int {
		return cmp.Or(lastPeriodEnd(h.addresses[a].MonitoredPeriods).Compare(lastPeriodEnd(h.addresses[b].MonitoredPeriods)), a.Compare(b))
	})
	for _, a := range removed[:min(more, len(removed))] {
		h.listingCount -= len(h.addresses[a].Listings)
		delete(h.addresses, a)
	}
}

// ensureRecord returns the history record of an address, creating an empty one if necessary.
func (h *historyStore) ensureRecord(a netip.Addr) *addressRecord {
	r := h.addresses[a]
	if r == nil {
		r = &addressRecord{}
		h.changed = true
		h.addresses[a] = r
	}
	return r
}

// monitoredRecord returns the history record of an address. If the address has no monitoring period yet, it starts one
// at the given time.
func (h *historyStore) monitoredRecord(a netip.Addr, now time.Time) *addressRecord {
	r := h.ensureRecord(a)
	if len(r.MonitoredPeriods) == 0 {
		r.MonitoredPeriods = []Period{{From: now}}
	}
	return r
}
