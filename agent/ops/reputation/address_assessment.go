package reputation

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/timetext"
)

// A provider that assigns one of its IP addresses to a customer wants to know whether mail from it will be accepted.
// This file answers that from the DNSBL history of the address, with a Suitability and a sentence such as:
//
//	192.0.2.25 is suitable for sending mail: clean since 2026-01-08, with a monitoring gap of 5 days
//	192.0.2.26 should not be used until 2026-02-07: clean only since 2026-01-08; previously listed on ...
//	192.0.2.27 is not suitable for sending mail: listed on bl.example.net since 2026-01-20
//
// An address is clean while no DNSBL lists it. That is known only for the times at which the address was monitored and
// a DNSBL responded. A result that is older than historyStore.maxGap says nothing about the present.

// Suitability indicates whether an address can be assigned to a customer that will send mail.
type Suitability string

// These are the possible values of Suitability.
const (
	Suitable           Suitability = "yes"
	RecentlyListed     Suitability = "wait" // recently delisted: receivers still remember it, and relisting is likely
	Unsuitable         Suitability = "no"   // currently listed on a DNSBL
	SuitabilityUnknown Suitability = "unknown"
)

const (
	delistingCooldown  = 30 * 24 * time.Hour // how long after a delisting an address counts as recently listed
	maxSummaryListings = 3                   // limit on the number of past listings that a summary mentions
)

// AddressHistory is the DNSBL history of one address, with an assessment of whether it can be assigned to a customer.
type AddressHistory struct {
	Address     netip.Addr
	Suitability Suitability
	Summary     string      // one-sentence assessment
	Watched     []Period    // periods in which the address was monitored and a DNSBL responded
	Listings    []Listing   // past and current listings, newest first
	Mail        map[int]int // messages accepted from the address, by year
}

// summarize returns the DNSBL history of addr, and whether it is suitable for a customer. statuses holds its current
// status on each DNSBL, and responsePeriods holds the periods in which at least one DNSBL responded.
func (h *historyStore) summarize(
	addr netip.Addr, statuses []ListStatus, responsePeriods []Period, now time.Time,
) AddressHistory {
	result := AddressHistory{Address: addr, Suitability: SuitabilityUnknown}
	if record := h.addresses[addr]; record != nil {
		result.Listings = slices.Clone(record.Listings)
		slices.SortStableFunc(result.Listings, func(a, b Listing) int { return b.From.Compare(a.From) })
		result.Watched = intersectPeriods(record.MonitoredPeriods, responsePeriods, lastChecked(statuses))
		result.Mail = maps.Clone(record.MessagesByYear)
	}

	// Find the current listings. Stale ones, such as from a defunct DNSBL, are ignored.
	var listedOn, descriptions []string
	for _, s := range statuses {
		if s.Result == dnslist.Listed && now.Sub(s.Checked) <= h.maxGap {
			listedOn = append(listedOn, s.List)
			description := s.List + control.Parenthesize(s.Answer.Description) + " since " + formatDate(s.Since)
			descriptions = append(descriptions, description)
		}
	}

	name := displayName(addr)
	lastResponse := lastPeriodEnd(result.Watched)
	switch {
	case len(listedOn) > 0:
		result.Suitability = Unsuitable
		result.Summary = name + " is not suitable for sending mail: listed on " + strings.Join(descriptions, ", on ")
	case len(result.Watched) == 0:
		result.Summary = "no data for " + name + " yet: no DNSBL has responded"
	case now.Sub(lastResponse) > h.maxGap:
		result.Summary = "no recent data for " + name + ": no DNSBL has responded since " + formatDate(lastResponse)
	default:
		result.assessUnlisted(h.unresponsiveLists(statuses, now), now)
	}

	isCurrent := func(l Listing) bool { return l.Open && slices.Contains(listedOn, l.List) }
	if ended := slices.DeleteFunc(slices.Clone(result.Listings), isCurrent); len(ended) > 0 {
		result.Summary += "; " + describeEndedListings(ended)
	}
	return result
}

// assessUnlisted sets the suitability and the summary of a monitored address that no DNSBL is known to list. The text
// unresponsive names the DNSBLs without a recent result. If it is not empty, the address cannot be called suitable.
func (h *AddressHistory) assessUnlisted(unresponsive string, now time.Time) {
	var delistedAt time.Time
	for _, l := range h.Listings {
		delistedAt = maxTime(delistedAt, l.Until)
	}
	cleanSince := maxTime(h.Watched[0].From, delistedAt)

	name := displayName(h.Address)
	date := formatDate(cleanSince)
	switch {
	case !delistedAt.IsZero() && now.Sub(delistedAt) < delistingCooldown:
		h.Suitability = RecentlyListed
		h.Summary = fmt.Sprintf("%s should not be used until %s: clean only since %s",
			name, formatDate(delistedAt.Add(delistingCooldown)), date)
	case unresponsive != "":
		h.Summary = fmt.Sprintf("%s may be listed: no response from %s; clean on the other DNSBLs since %s",
			name, unresponsive, date)
	case delistedAt.IsZero() && now.Sub(cleanSince) < delistingCooldown:
		h.Suitability = Suitable
		h.Summary = name + " is suitable for sending mail: not listed, but monitored only since " + date
	default:
		h.Suitability = Suitable
		h.Summary = name + " is suitable for sending mail: clean since " + date
	}

	if gap := unmonitoredDuration(h.Watched, cleanSince); gap > 0 {
		h.Summary += ", with a monitoring gap of " + timetext.RoundHours(gap)
	}
}

// displayName formats a monitored address. The first address of an IPv6 /64 stands for the /64.
func displayName(addr netip.Addr) string {
	if network, _ := addr.Prefix(64); addr.Is6() && network.Addr() == addr {
		return network.String()
	}
	return addr.String()
}

// unresponsiveLists names the DNSBLs that have no recent result for an address, and so might be listing it unnoticed.
// The result completes the phrase "no response from", as in "a.example.net yet, b.example.net since 2026-01-08".
func (h *historyStore) unresponsiveLists(statuses []ListStatus, now time.Time) string {
	var names []string
	for _, s := range statuses {
		switch {
		case !h.isUnresponsive(s, now):
		case s.Checked.IsZero():
			names = append(names, s.List+" yet")
		default:
			names = append(names, s.List+" since "+formatDate(s.Checked))
		}
	}
	return strings.Join(names, ", ")
}

// isUnresponsive reports whether a DNSBL that supports the address family has given no recent result.
func (h *historyStore) isUnresponsive(s ListStatus, now time.Time) bool {
	if s.Result == dnslist.NoIPv6 {
		return false
	}
	return s.Result == dnslist.Unknown || now.Sub(s.Checked).Abs() > h.maxGap
}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// describeEndedListings summarizes past listings, with their durations summed by DNSBL and year. For example:
//
//	previously listed on a.example.net for 2 days in 2026, on b.example.net for 5 hours in 2025
func describeEndedListings(listings []Listing) string {
	type sum struct {
		list     string
		year     int
		duration time.Duration
	}
	var sums []sum

	for _, l := range listings {
		year := l.From.UTC().Year()
		i := slices.IndexFunc(sums, func(s sum) bool { return s.list == l.List && s.year == year })
		if i < 0 {
			i = len(sums)
			sums = append(sums, sum{list: l.List, year: year})
		}
		sums[i].duration += l.Until.Sub(l.From)
	}
	slices.SortStableFunc(sums, func(a, b sum) int {
		return cmp.Or(cmp.Compare(b.year, a.year), cmp.Compare(b.duration, a.duration))
	})

	var phrases []string
	for _, s := range sums[:min(len(sums), maxSummaryListings)] {
		phrases = append(phrases, fmt.Sprintf("on %s for %s in %d", s.list, timetext.RoundHours(s.duration), s.year))
	}
	if omitted := len(sums) - len(phrases); omitted > 0 {
		phrases = append(phrases, fmt.Sprintf("and %d more", omitted))
	}
	return "previously listed " + strings.Join(phrases, ", ")
}

// responsePeriods returns the periods in which at least one DNSBL responded, oldest first. It merges periods that
// overlap or are at most maxGap apart.
func (h *historyStore) responsePeriods() (all []Period) {
	for _, list := range h.responsePeriodsByZone {
		all = append(all, list...)
	}
	slices.SortFunc(all, func(a, b Period) int { return a.From.Compare(b.From) })

	var merged []Period
	for _, p := range all {
		if n := len(merged); n > 0 && p.From.Sub(merged[n-1].Until) <= h.maxGap {
			merged[n-1].Until = maxTime(merged[n-1].Until, p.Until)
			continue
		}
		merged = append(merged, p)
	}
	return merged
}

// lastChecked returns the time of the most recent DNSBL result for an address.
func lastChecked(statuses []ListStatus) (last time.Time) {
	for _, s := range statuses {
		if s.Result != dnslist.NoIPv6 {
			last = maxTime(last, s.Checked)
		}
	}
	return last
}

// intersectPeriods returns the periods that are covered by both a and b. A period in a that has not ended is treated as
// ending at openEnd.
func intersectPeriods(a, b []Period, openEnd time.Time) (common []Period) {
	for _, first := range a {
		if first.Until.IsZero() {
			first.Until = openEnd
		}
		for _, second := range b {
			overlap := Period{From: maxTime(first.From, second.From), Until: minTime(first.Until, second.Until)}
			if !overlap.Until.Before(overlap.From) {
				common = append(common, overlap)
			}
		}
	}
	return common
}

// unmonitoredDuration returns for how long an address was not monitored after the time since. It sums the gaps between
// the monitoring periods.
func unmonitoredDuration(periods []Period, since time.Time) (total time.Duration) {
	for i := 1; i < len(periods); i++ {
		gapStart := maxTime(since, periods[i-1].Until)
		total += max(0, periods[i].From.Sub(gapStart))
	}
	return total
}
