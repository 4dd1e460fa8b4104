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
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/lib/timetext"
)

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

// summarize returns the DNSBL history of the address a, and whether it is suitable for a customer. The lists argument
// is its current status on each DNSBL, and responsePeriods holds the periods in which at least one DNSBL responded.
func (h *historyStore) summarize(a netip.Addr, lists []ListStatus, responsePeriods []Period, now time.Time) AddressHistory {
	x := AddressHistory{Address: a, Suitability: SuitabilityUnknown}
	name := a.String()
	if h, err := a.Prefix(64); err == nil && a.Is6() && h.Addr() == a {
		name = h.String()
	}
	r := h.addresses[a]
	if r != nil {
		x.Listings = slices.Clone(r.Listings)
		slices.SortStableFunc(x.Listings, func(a, b Listing) int { return b.From.Compare(a.From) })
		x.Watched = intersectPeriods(r.MonitoredPeriods, responsePeriods, lastChecked(lists))
		x.Mail = maps.Clone(r.MessagesByYear)
	}
	var on, by []string
	for _, s := range lists {
		if s.Result == dnslist.Listed && now.Sub(s.Checked) <= h.maxGap { // ignores stale listings, such as from a defunct DNSBL
			on = append(on, s.List)
			by = append(by, fmt.Sprintf("%s%s since %s", s.List, control.Parenthesize(s.Answer.Description), formatDate(s.Since)))
		}
	}
	before := describeEndedListings(slices.DeleteFunc(slices.Clone(x.Listings), func(l Listing) bool {
		return l.Open && slices.Contains(on, l.List)
	}))
	switch {
	case len(on) > 0:
		x.Suitability = Unsuitable
		x.Summary = name + " is not suitable for sending mail: listed on " + strings.Join(by, ", on ")
	case len(x.Watched) == 0:
		x.Summary = "no data for " + name + " yet: no DNSBL has responded"
	case now.Sub(lastPeriodEnd(x.Watched)) > h.maxGap:
		x.Summary = "no recent data for " + name + ": no DNSBL has responded since " + formatDate(lastPeriodEnd(x.Watched))
	default:
		clean := x.Watched[0].From
		left := time.Time{}
		for _, l := range x.Listings {
			clean, left = maxTime(clean, l.Until), maxTime(left, l.Until)
		}
		silent := h.unresponsiveLists(lists, now)
		switch {
		case !left.IsZero() && now.Sub(left) < delistingCooldown:
			x.Suitability, x.Summary = RecentlyListed, fmt.Sprintf("%s should not be used until %s: clean only since %s", name, formatDate(left.Add(delistingCooldown)), formatDate(clean))
		case silent != "":
			x.Summary = name + " may be listed: no response from " + silent + "; clean on the other DNSBLs since " + formatDate(clean)
		case left.IsZero() && now.Sub(clean) < delistingCooldown:
			x.Suitability, x.Summary = Suitable, name+" is suitable for sending mail: not listed, but monitored only since "+formatDate(clean)
		default:
			x.Suitability, x.Summary = Suitable, name+" is suitable for sending mail: clean since "+formatDate(clean)
		}
		if off := unmonitoredDuration(x.Watched, clean); off > 0 {
			x.Summary += fmt.Sprintf(", with a monitoring gap of %s", timetext.RoundHours(off))
		}
	}
	if before != "" {
		x.Summary += "; " + before
	}
	return x
}

// unresponsiveLists returns a comma-separated list of the DNSBLs that have no recent result for an address, and so
// might be listing it unnoticed.
func (h *historyStore) unresponsiveLists(lists []ListStatus, now time.Time) string {
	var names []string
	for i := range lists {
		switch s := &lists[i]; {
		case !h.isUnresponsive(s, now):
		case s.Checked.IsZero():
			names = append(names, s.List+" yet")
		default:
			names = append(names, s.List+" since "+formatDate(s.Checked))
		}
	}
	return strings.Join(names, ", ")
}

func (h *historyStore) isUnresponsive(s *ListStatus, now time.Time) bool {
	return s.Result == dnslist.Unknown || s.Result != dnslist.NoIPv6 && now.Sub(s.Checked).Abs() > h.maxGap
}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// describeEndedListings summarizes past listings, with their durations summed by DNSBL and year.
func describeEndedListings(all []Listing) string {
	type sum struct {
		list string
		year int
		d    time.Duration
	}
	var sums []sum
	for _, l := range all {
		year := l.From.UTC().Year()
		i := slices.IndexFunc(sums, func(s sum) bool { return s.list == l.List && s.year == year })
		if i < 0 {
			i = len(sums)
			sums = append(sums, sum{list: l.List, year: year})
		}
		sums[i].d += l.Until.Sub(l.From)
	}
	slices.SortStableFunc(sums, func(a, b sum) int { return cmp.Or(b.year-a.year, cmp.Compare(b.d, a.d)) })
	var words []string
	for _, s := range sums[:min(len(sums), maxSummaryListings)] {
		words = append(words, fmt.Sprintf("on %s for %s in %d", s.list, timetext.RoundHours(s.d), s.year))
	}
	if len(words) == 0 {
		return ""
	}
	if n := len(sums) - len(words); n > 0 {
		words = append(words, fmt.Sprintf("and %d more", n))
	}
	return "previously listed " + strings.Join(words, ", ")
}

// responsePeriods returns the periods in which at least one DNSBL responded.
func (h *historyStore) responsePeriods() (all []Period) {
	for _, list := range h.responsePeriodsByZone {
		all = append(all, list...)
	}
	slices.SortFunc(all, func(a, b Period) int { return a.From.Compare(b.From) })
	var out []Period
	for _, x := range all {
		if n := len(out); n > 0 && x.From.Sub(out[n-1].Until) <= h.maxGap {
			out[n-1].Until = maxTime(out[n-1].Until, x.Until)
			continue
		}
		out = append(out, x)
	}
	return out
}

// lastChecked returns the time of the most recent DNSBL result for an address.
func lastChecked(lists []ListStatus) (t time.Time) {
	for _, s := range lists {
		if s.Result != dnslist.NoIPv6 {
			t = maxTime(t, s.Checked)
		}
	}
	return t
}

// intersectPeriods returns the periods that are covered by both a and b. A period in a that has no end is treated as
// ending at the time until.
func intersectPeriods(a, b []Period, until time.Time) (out []Period) {
	for _, x := range a {
		if x.Until.IsZero() {
			x.Until = until
		}
		for _, y := range b {
			from := maxTime(x.From, y.From)
			until := y.Until
			if x.Until.Before(until) {
				until = x.Until
			}
			if !until.Before(from) {
				out = append(out, Period{from, until})
			}
		}
	}
	return out
}

// unmonitoredDuration returns for how long an address was not monitored after the time since. It sums the gaps between
// the monitoring periods in list.
func unmonitoredDuration(list []Period, since time.Time) (d time.Duration) {
	for i := 1; i < len(list); i++ {
		if from := maxTime(since, list[i-1].Until); list[i].From.After(from) {
			d += list[i].From.Sub(from)
		}
	}
	return d
}
