package reputation

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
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
type Period = control.Period

// A Listing is a period in which an address was listed on a DNSBL. While it is Open, no delisting has been seen, and
// Until is the time of the last confirmation. The history is indexed by address, so it leaves the Address field empty.
type Listing = control.OwnListing

// addressRecord is the stored history of one address.
type addressRecord struct {
	MonitoredPeriods []Period    // monitoring periods; the last is open while the address is configured
	Listings         []Listing   // DNSBL listings, oldest first
	MessagesByYear   map[int]int // messages accepted from the address, by year
}

// openListing returns the listing on a DNSBL that has not ended, or nil.
func (r *addressRecord) openListing(zone string) *Listing {
	for i := range r.Listings {
		if l := &r.Listings[i]; l.Open && l.List == zone {
			return l
		}
	}
	return nil
}

// countMail adds n, which may be negative, to the messages of a year. If there are too many years, it drops the oldest.
func (r *addressRecord) countMail(year, n int) {
	if r.MessagesByYear == nil {
		r.MessagesByYear = map[int]int{}
	}
	r.MessagesByYear[year] = max(0, r.MessagesByYear[year]+n)
	if len(r.MessagesByYear) > maxMessageCountYears {
		years := slices.Sorted(maps.Keys(r.MessagesByYear))
		delete(r.MessagesByYear, years[0])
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

// recordResult adds a DNSBL's result for addr to the history. since is when the DNSBL began to return this result.
func (h *historyStore) recordResult(addr netip.Addr, answer dnslist.Answer, since, now time.Time) {
	if answer.Result == dnslist.NoIPv6 || answer.Result == dnslist.Unknown {
		return // the DNSBL does not support the address, or did not respond
	}
	h.extendResponsePeriod(answer.Zone, now)

	record := h.ensureMonitored(addr, now)
	isListed := answer.Result == dnslist.Listed
	if isListed && now.Sub(since) < confirmationDelay {
		return // the listing is not confirmed yet
	}

	// After a gap in the monitoring, it is unknown how long an open listing lasted. It therefore ends at its last
	// confirmation, and any new one starts now.
	open := record.openListing(answer.Zone)
	if open != nil && now.Sub(open.Until) > h.maxGap {
		open.Open = false
		h.changed = true
		open = nil
		since = now
	}

	description := truncateDescription(answer.Description)
	switch {
	case open != nil && isListed: // the listing continues
		open.Until = maxTime(open.Until, now)
		open.Codes = answer.Codes
		open.Words = description
	case open != nil: // the listing ends
		open.Until = maxTime(open.Until, now)
		open.Open = false
		h.changed = true
	case isListed: // a listing starts
		h.addListing(record, Listing{
			List:  answer.Zone,
			From:  since,
			Until: now,
			Open:  true,
			Codes: answer.Codes,
			Words: description,
		})
	}
}

// extendResponsePeriod records that a DNSBL responded at the given time. After a long pause, it starts a new period.
func (h *historyStore) extendResponsePeriod(zone string, now time.Time) {
	byZone := h.responsePeriodsByZone
	periods := byZone[zone]
	if n := len(periods); n > 0 && now.Sub(periods[n-1].Until) <= h.maxGap {
		periods[n-1].Until = maxTime(periods[n-1].Until, now)
		return
	}

	h.changed = true
	byZone[zone] = lastN(append(periods, Period{From: now, Until: now}), maxHistoryPeriods)
	if len(byZone) > maxZones {
		longestSilent := slices.MinFunc(slices.Collect(maps.Keys(byZone)), func(a, b string) int {
			return lastPeriodEnd(byZone[a]).Compare(lastPeriodEnd(byZone[b]))
		})
		delete(byZone, longestSilent)
	}
}

// addListing appends a listing. If the address has too many listings on that DNSBL, the two closest in time are merged.
func (h *historyStore) addListing(record *addressRecord, listing Listing) {
	h.changed = true
	record.Listings = append(record.Listings, listing)
	h.listingCount++

	var sameList []int // indexes of the listings on the same DNSBL
	for i, other := range record.Listings {
		if other.List == listing.List {
			sameList = append(sameList, i)
		}
	}
	if len(sameList) > maxListingsPerPair {
		record.mergeClosest(sameList)
		h.listingCount--
	}

	for h.listingCount > maxTotalListings {
		h.dropOldest()
	}
}

// mergeClosest merges the two consecutive listings with the shortest gap, among those with the given indexes.
func (r *addressRecord) mergeClosest(indexes []int) {
	gapBefore := func(i int) time.Duration { return r.Listings[indexes[i]].From.Sub(r.Listings[indexes[i-1]].Until) }
	closest := 1
	for i := 2; i < len(indexes); i++ {
		if gapBefore(i) < gapBefore(closest) {
			closest = i
		}
	}

	// The later listing takes over the start and the position of the earlier one.
	earlier, later := indexes[closest-1], indexes[closest]
	r.Listings[later].From = r.Listings[earlier].From
	r.Listings[earlier] = r.Listings[later]
	r.Listings = slices.Delete(r.Listings, later, later+1)
}

// deleteListings deletes the listings of an address for which del returns true.
func (h *historyStore) deleteListings(r *addressRecord, del func(Listing) bool) {
	countBefore := len(r.Listings)
	r.Listings = slices.DeleteFunc(r.Listings, del)
	h.listingCount -= countBefore - len(r.Listings)
}

// dropOldest deletes the oldest 1% of all listings.
func (h *historyStore) dropOldest() {
	var ends []time.Time
	for _, r := range h.addresses {
		for _, l := range r.Listings {
			ends = append(ends, l.Until)
		}
	}
	slices.SortFunc(ends, time.Time.Compare)

	cutoff := ends[len(ends)/100]
	for _, r := range h.addresses {
		h.deleteListings(r, func(l Listing) bool { return !l.Until.After(cutoff) })
	}
}

// updateMonitored runs at startup. It ends the monitoring period of each address that was removed from the config, and
// starts a new one for each address that was added back. Removed addresses keep their history.
func (h *historyStore) updateMonitored(configured map[netip.Addr]*OwnAddress, now time.Time) {
	agentStoppedAt := h.lastResponseTime() // an estimate, because the time of the shutdown is not recorded
	for addr, record := range h.addresses {
		n := len(record.MonitoredPeriods)
		if n == 0 {
			continue
		}

		last := &record.MonitoredPeriods[n-1]
		wasMonitored := last.Until.IsZero()
		isMonitored := configured[addr] != nil
		if wasMonitored && !isMonitored {
			last.Until = maxTime(last.From, agentStoppedAt)
			h.changed = true
		} else if isMonitored && !wasMonitored {
			record.MonitoredPeriods = lastN(append(record.MonitoredPeriods, Period{From: now}), maxHistoryPeriods)
			h.changed = true
		}
	}

	h.evictRemoved(configured)
}

// lastResponseTime returns the time of the most recent response from any DNSBL.
func (h *historyStore) lastResponseTime() (last time.Time) {
	for _, periods := range h.responsePeriodsByZone {
		last = maxTime(last, lastPeriodEnd(periods))
	}
	return last
}

// evictRemoved keeps the history within its address limit by deleting the addresses that were removed from the config
// longest ago.
func (h *historyStore) evictRemoved(configured map[netip.Addr]*OwnAddress) {
	excess := len(h.addresses) - maxAddresses
	if excess <= 0 {
		return
	}

	removed := slices.Collect(maps.Keys(h.addresses))
	removed = slices.DeleteFunc(removed, func(a netip.Addr) bool { return configured[a] != nil })
	removedAt := func(a netip.Addr) time.Time { return lastPeriodEnd(h.addresses[a].MonitoredPeriods) }
	slices.SortFunc(removed, func(a, b netip.Addr) int {
		return cmp.Or(removedAt(a).Compare(removedAt(b)), a.Compare(b))
	})

	for _, a := range removed[:min(excess, len(removed))] {
		h.listingCount -= len(h.addresses[a].Listings)
		delete(h.addresses, a)
	}
}

// ensureRecord returns the history record of an address, creating an empty one if necessary.
func (h *historyStore) ensureRecord(addr netip.Addr) *addressRecord {
	r := h.addresses[addr]
	if r == nil {
		r = &addressRecord{}
		h.changed = true
		h.addresses[addr] = r
	}
	return r
}

// ensureMonitored returns the history record of an address. If the address has no monitoring period yet, it starts one
// at the given time.
func (h *historyStore) ensureMonitored(addr netip.Addr, now time.Time) *addressRecord {
	r := h.ensureRecord(addr)
	if len(r.MonitoredPeriods) == 0 {
		r.MonitoredPeriods = []Period{{From: now}}
	}
	return r
}

func truncateDescription(s string) string { return s[:min(len(s), maxDescriptionBytes)] }

func maxTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func minTime(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

// lastN returns the last n elements of list, or all of them if there are fewer.
func lastN[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

// lastPeriodEnd returns the end of the last period, or the zero Time if there is no period or it has not ended.
func lastPeriodEnd(list []Period) time.Time {
	if len(list) == 0 {
		return time.Time{}
	}
	return list[len(list)-1].Until
}
