package reputation

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// This file remembers for years what lists said of our addresses. It keeps times and no samples:
//
//   - when each list answered at all. In between nothing is known, because the agent was off or the list was broken;
//   - when each address was watched;
//   - when each address was listed.
//
// So an address was clean on a list while it was watched, the list answered, and it was not listed.

const (
	// A list that breaks lists everybody. Package dnslist tests each list every 15 minutes, so a listing that is still there after this time
	// is none of a broken list.
	confirmAfter = 16 * time.Minute
	shortestGap  = 24 * time.Hour      // a pause that is shorter is no gap
	shortDoubt   = 3 * time.Hour       // a list that breaks right after it has named an address is believed for so long
	longestDoubt = 30 * 24 * time.Hour // a list that does not answer for so long lists nobody any more
)

// Bounds of the past.
const (
	maxPeriods  = 500     // of one list, or of one address
	maxZones    = 64      // lists that were ever asked
	maxKnown    = 16_384  // addresses, with those that left the config
	maxListings = 50      // of one address and list
	allListings = 100_000 // of all addresses
	maxWords    = 100     // bytes
	maxYears    = 20      // of counted mail
)

// A Period lasts from the first to the last answer. One without an end goes on.
type Period struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until,omitzero"`
}

// A Listing is a time in which a list named an address.
type Listing struct {
	List  string       `json:"list"`
	From  time.Time    `json:"from"`
	Until time.Time    `json:"until"`          // when the list last named it, or when it did no longer
	Open  bool         `json:"open,omitempty"` // the end is not known: it is listed, or nobody has asked since
	Codes []netip.Addr `json:"codes,omitempty"`
	Words string       `json:"words,omitempty"`
}

// record is the past of one address.
type record struct {
	Watched  []Period    // the last one goes on while the address is in the config
	Listings []Listing   // the oldest first
	Mail     map[int]int // messages that were accepted from it, by year
}

// An OwnListing is a listing of one of our addresses.
type OwnListing struct {
	Address netip.Addr
	Listing
}

func (r *record) count(year, n int) {
	if r.Mail == nil {
		r.Mail = map[int]int{}
	}
	if r.Mail[year] = max(0, r.Mail[year]+n); len(r.Mail) > maxYears {
		delete(r.Mail, slices.Min(slices.Collect(maps.Keys(r.Mail))))
	}
}

// past is the past of all addresses. The Checker's lock guards it.
type past struct {
	lists     map[string][]Period
	addresses map[netip.Addr]*record
	listings  int           // of all addresses
	gap       time.Duration // a longer pause between two answers is a gap
	changed   bool          // other than by the ends of periods
}

func newPast(every time.Duration) *past {
	return &past{lists: map[string][]Period{}, addresses: map[netip.Addr]*record{}, gap: max(shortestGap, 2*every+time.Hour)}
}

// answered notes what a list has said. since is when it began to say so.
func (p *past) answered(a netip.Addr, ans dnslist.Answer, since, now time.Time) {
	if ans.Says == dnslist.NoIPv6 || ans.Says == dnslist.Unknown {
		return
	}
	p.extend(ans.Zone, now)
	r := p.of(a, now)
	i := slices.IndexFunc(r.Listings, func(l Listing) bool { return l.Open && l.List == ans.Zone })
	lost := i >= 0 && now.Sub(r.Listings[i].Until) > p.gap
	switch {
	case ans.Says != dnslist.Listed && i >= 0:
		if !lost {
			r.Listings[i].Until = later(r.Listings[i].Until, now)
		}
		r.Listings[i].Open, p.changed = false, true
	case ans.Says != dnslist.Listed || now.Sub(since) < confirmAfter:
	case i >= 0 && !lost:
		r.Listings[i].Until = later(r.Listings[i].Until, now)
		r.Listings[i].Codes, r.Listings[i].Words = ans.Codes, cut(ans.Words)
	default:
		if lost {
			r.Listings[i].Open, since = false, now
		}
		p.add(r, Listing{List: ans.Zone, From: since, Until: now, Open: true, Codes: ans.Codes, Words: cut(ans.Words)})
	}
}

func cut(s string) string { return s[:min(len(s), maxWords)] }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// extend notes that a list answers.
func (p *past) extend(list string, now time.Time) {
	all := p.lists[list]
	if n := len(all); n > 0 && now.Sub(all[n-1].Until) <= p.gap {
		all[n-1].Until = later(all[n-1].Until, now)
		return
	}
	p.changed = true
	p.lists[list] = last(append(all, Period{now, now}), maxPeriods)
	if len(p.lists) > maxZones {
		delete(p.lists, slices.MinFunc(slices.Collect(maps.Keys(p.lists)), func(a, b string) int { return end(p.lists[a]).Compare(end(p.lists[b])) }))
	}
}

func last[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

func end(list []Period) time.Time {
	if len(list) == 0 {
		return time.Time{}
	}
	return list[len(list)-1].Until
}

// add adds a listing. If an address has too many of one list, the two that are closest to each other become one.
func (p *past) add(r *record, l Listing) {
	p.changed = true
	r.Listings = append(r.Listings, l)
	p.listings++
	var same []int
	for i, x := range r.Listings {
		if x.List == l.List {
			same = append(same, i)
		}
	}
	if len(same) > maxListings {
		at := 1
		for i := 1; i < len(same); i++ {
			if r.distance(same, i) < r.distance(same, at) {
				at = i
			}
		}
		first, second := &r.Listings[same[at-1]], r.Listings[same[at]]
		first.Until, first.Open, first.Codes, first.Words = second.Until, second.Open, second.Codes, second.Words
		r.Listings = slices.Delete(r.Listings, same[at], same[at]+1)
		p.listings--
	}
	for p.listings > allListings {
		p.dropOldest()
	}
}

func (r *record) distance(same []int, i int) time.Duration {
	return r.Listings[same[i]].From.Sub(r.Listings[same[i-1]].Until)
}

// dropOldest makes room for a hundredth of all listings.
func (p *past) dropOldest() {
	var all []time.Time
	for _, r := range p.addresses {
		for _, l := range r.Listings {
			all = append(all, l.Until)
		}
	}
	slices.SortFunc(all, time.Time.Compare)
	before := all[len(all)/100]
	for _, r := range p.addresses {
		n := len(r.Listings)
		r.Listings = slices.DeleteFunc(r.Listings, func(l Listing) bool { return !l.Until.After(before) })
		p.listings -= n - len(r.Listings)
	}
}

// watch begins and ends the times of the addresses, at the start of the agent. Those that left the config keep their past.
func (p *past) watch(own map[netip.Addr]*Own, now time.Time) {
	stopped := p.lastAnswer()
	for a, r := range p.addresses {
		n := len(r.Watched)
		if n == 0 {
			continue
		}
		l := &r.Watched[n-1]
		if open := l.Until.IsZero(); open && own[a] == nil {
			l.Until, p.changed = later(l.From, stopped), true
		} else if !open && own[a] != nil {
			r.Watched, p.changed = last(append(r.Watched, Period{From: now}), maxPeriods), true
		}
	}
	p.forget(own)
}

// lastAnswer is when the agent last heard of any list.
func (p *past) lastAnswer() (t time.Time) {
	for _, list := range p.lists {
		t = later(t, end(list))
	}
	return t
}

// forget drops the addresses that left the config first, if there are too many.
func (p *past) forget(own map[netip.Addr]*Own) {
	more := len(p.addresses) - maxKnown
	if more <= 0 {
		return
	}
	gone := slices.DeleteFunc(slices.Collect(maps.Keys(p.addresses)), func(a netip.Addr) bool { return own[a] != nil })
	slices.SortFunc(gone, func(a, b netip.Addr) int {
		return cmp.Or(end(p.addresses[a].Watched).Compare(end(p.addresses[b].Watched)), a.Compare(b))
	})
	for _, a := range gone[:min(more, len(gone))] {
		p.listings -= len(p.addresses[a].Listings)
		delete(p.addresses, a)
	}
}

// record returns the past of an address, which may be empty.
func (p *past) record(a netip.Addr) *record {
	r := p.addresses[a]
	if r == nil {
		r, p.changed = &record{}, true
		p.addresses[a] = r
	}
	return r
}

// of returns the past of an address about which a list has answered now.
func (p *past) of(a netip.Addr, now time.Time) *record {
	r := p.record(a)
	if len(r.Watched) == 0 {
		r.Watched = []Period{{From: now}}
	}
	return r
}
