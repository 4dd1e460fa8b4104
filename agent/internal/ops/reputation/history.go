package reputation

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// This file keeps the long-term DNSBL history of our addresses. It stores periods rather than individual results:
//
//   - when each DNSBL responded (in between, the agent was stopped or the DNSBL was broken);
//   - when each address was monitored;
//   - when each address was listed.
//
// An address was clean on a DNSBL whenever it was monitored, the DNSBL responded, and it was not listed.

const (
	// confirmationDelay is how long a listing must last to be recorded. A broken DNSBL lists every address, but package
	// dnslist detects that with a health check every 15 minutes.
	confirmationDelay     = 16 * time.Minute
	minGap                = 24 * time.Hour      // shorter interruptions do not count as gaps
	unconfirmedListingTTL = 3 * time.Hour       // lifetime of a new listing if its DNSBL stops responding
	confirmedListingTTL   = 30 * 24 * time.Hour // lifetime of a confirmed listing if its DNSBL stops responding
)

// These limits bound the size of the history.
const (
	maxPeriods          = 500     // per DNSBL and per address
	maxZones            = 64      // DNSBLs in the history, including former ones
	maxAddresses        = 16_384  // includes addresses that were removed from the config
	maxListingsPerPair  = 50      // per combination of address and DNSBL
	maxTotalListings    = 100_000 // across all addresses
	maxDescriptionBytes = 100     // length limit for a listing's description
	maxMailYears        = 20      // years for which message counts are kept
)

// A Period is a time span from a first to a last DNSBL response. A zero Until means that it is still open.
type Period struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until,omitzero"`
}

// A Listing is a period in which an address was listed on a DNSBL.
type Listing struct {
	List  string       `json:"list"`
	From  time.Time    `json:"from"`
	Until time.Time    `json:"until"`          // time of the last confirmation or of the delisting
	Open  bool         `json:"open,omitempty"` // no delisting has been seen yet
	Codes []netip.Addr `json:"codes,omitempty"`
	Words string       `json:"words,omitempty"`
}

// addressRecord is the stored history of one address.
type addressRecord struct {
	Watched  []Period    // the last period is open while the address is configured
	Listings []Listing   // DNSBL listings, oldest first
	Mail     map[int]int // messages accepted from the address, by year
}

// An OwnListing is a listing of one of our addresses.
type OwnListing struct {
	Address netip.Addr
	Listing
}

func (r *addressRecord) countMail(year, n int) {
	if r.Mail == nil {
		r.Mail = map[int]int{}
	}
	if r.Mail[year] = max(0, r.Mail[year]+n); len(r.Mail) > maxMailYears {
		delete(r.Mail, slices.Min(slices.Collect(maps.Keys(r.Mail))))
	}
}

// historyStore holds the history of all addresses. Checker.mu guards it.
type historyStore struct {
	lists        map[string][]Period
	addresses    map[netip.Addr]*addressRecord
	listingCount int           // total across all addresses
	maxGap       time.Duration // a longer interval between responses starts a new period
	changed      bool          // there are unsaved changes other than extended periods
}

func newHistoryStore(interval time.Duration) *historyStore {
	return &historyStore{lists: map[string][]Period{}, addresses: map[netip.Addr]*addressRecord{}, maxGap: max(minGap, 2*interval+time.Hour)}
}

// recordResult adds a DNSBL result to the history. since is when the DNSBL first returned this result.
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
		r.Listings[i].Open, h.changed = false, true
	case ans.Result != dnslist.Listed || now.Sub(since) < confirmationDelay:
	case i >= 0 && !lost:
		r.Listings[i].Until = maxTime(r.Listings[i].Until, now)
		r.Listings[i].Codes, r.Listings[i].Words = ans.Codes, truncateDescription(ans.Description)
	default:
		if lost {
			r.Listings[i].Open, since = false, now
		}
		h.addListing(r, Listing{List: ans.Zone, From: since, Until: now, Open: true, Codes: ans.Codes, Words: truncateDescription(ans.Description)})
	}
}

func truncateDescription(s string) string { return s[:min(len(s), maxDescriptionBytes)] }

func maxTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// extendResponsePeriod records that a DNSBL responded at now.
func (h *historyStore) extendResponsePeriod(list string, now time.Time) {
	all := h.lists[list]
	if n := len(all); n > 0 && now.Sub(all[n-1].Until) <= h.maxGap {
		all[n-1].Until = maxTime(all[n-1].Until, now)
		return
	}
	h.changed = true
	h.lists[list] = lastN(append(all, Period{now, now}), maxPeriods)
	if len(h.lists) > maxZones {
		delete(h.lists, slices.MinFunc(slices.Collect(maps.Keys(h.lists)), func(a, b string) int { return lastPeriodEnd(h.lists[a]).Compare(lastPeriodEnd(h.lists[b])) }))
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
		first, second := &r.Listings[same[at-1]], r.Listings[same[at]]
		first.Until, first.Open, first.Codes, first.Words = second.Until, second.Open, second.Codes, second.Words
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

// updateMonitored opens and closes monitoring periods at startup to match the config. Removed addresses keep their
// history.
func (h *historyStore) updateMonitored(own map[netip.Addr]*OwnAddress, now time.Time) {
	stopped := h.lastResponse()
	for a, r := range h.addresses {
		n := len(r.Watched)
		if n == 0 {
			continue
		}
		l := &r.Watched[n-1]
		if open := l.Until.IsZero(); open && own[a] == nil {
			l.Until, h.changed = maxTime(l.From, stopped), true
		} else if !open && own[a] != nil {
			r.Watched, h.changed = lastN(append(r.Watched, Period{From: now}), maxPeriods), true
		}
	}
	h.evictRemoved(own)
}

// lastResponse returns the time of the most recent response from any DNSBL.
func (h *historyStore) lastResponse() (t time.Time) {
	for _, list := range h.lists {
		t = maxTime(t, lastPeriodEnd(list))
	}
	return t
}

// evictRemoved enforces maxAddresses by deleting the addresses that were removed from the config longest ago.
func (h *historyStore) evictRemoved(own map[netip.Addr]*OwnAddress) {
	more := len(h.addresses) - maxAddresses
	if more <= 0 {
		return
	}
	removed := slices.DeleteFunc(slices.Collect(maps.Keys(h.addresses)), func(a netip.Addr) bool { return own[a] != nil })
	slices.SortFunc(removed, func(a, b netip.Addr) int {
		return cmp.Or(lastPeriodEnd(h.addresses[a].Watched).Compare(lastPeriodEnd(h.addresses[b].Watched)), a.Compare(b))
	})
	for _, a := range removed[:min(more, len(removed))] {
		h.listingCount -= len(h.addresses[a].Listings)
		delete(h.addresses, a)
	}
}

// ensureRecord returns the record of a, creating an empty one if necessary.
func (h *historyStore) ensureRecord(a netip.Addr) *addressRecord {
	r := h.addresses[a]
	if r == nil {
		r, h.changed = &addressRecord{}, true
		h.addresses[a] = r
	}
	return r
}

// monitoredRecord returns the record of a, and opens its first monitoring period at now if it has none.
func (h *historyStore) monitoredRecord(a netip.Addr, now time.Time) *addressRecord {
	r := h.ensureRecord(a)
	if len(r.Watched) == 0 {
		r.Watched = []Period{{From: now}}
	}
	return r
}
