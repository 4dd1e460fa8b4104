package reputation

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// Fit says whether an address can be given to a customer who wants to send mail.
type Fit string

// The values of Fit.
const (
	FitYes     Fit = "yes"
	FitWait    Fit = "wait" // it was listed until lately: other mail hosts remember it, and lists come back to it
	FitNo      Fit = "no"   // it is listed
	FitUnknown Fit = "unknown"
)

const (
	rest      = 30 * 24 * time.Hour // after the end of a listing
	mostNamed = 3                   // past listings in the sentence
)

// Past is what is known of one address.
type Past struct {
	Address  netip.Addr
	Fit      Fit
	Words    string      // one sentence
	Watched  []Period    // when lists answered about it; in between nothing is known
	Listings []Listing   // the newest first
	Mail     map[int]int // messages that were accepted here from it, by year
}

// about returns the past of an address. lists is what they say of it now, and answers when at least one answered.
func (p *past) about(a netip.Addr, lists []Standing, answers []Period, now time.Time) Past {
	x, name := Past{Address: a, Fit: FitUnknown}, a.String()
	if p, err := a.Prefix(64); err == nil && a.Is6() && p.Addr() == a {
		name = p.String()
	}
	r := p.addresses[a]
	if r != nil {
		x.Listings = slices.Clone(r.Listings)
		slices.SortStableFunc(x.Listings, func(a, b Listing) int { return b.From.Compare(a.From) })
		x.Watched = overlap(r.Watched, answers, heard(lists))
		x.Mail = maps.Clone(r.Mail)
	}
	var on, by []string
	for _, s := range lists {
		if s.Says == dnslist.Listed && now.Sub(s.Checked) <= p.gap { // a list that was shut down accuses nobody for ever
			on, by = append(on, s.List), append(by, fmt.Sprintf("%s%s since %s", s.List, bracketed(s.Answer.Words), day(s.Since)))
		}
	}
	before := former(slices.DeleteFunc(slices.Clone(x.Listings), func(l Listing) bool { return l.Open && slices.Contains(on, l.List) }))
	switch {
	case len(on) > 0:
		x.Fit, x.Words = FitNo, name+" should not be given out: listed by "+strings.Join(by, ", by ")
	case len(x.Watched) == 0:
		x.Words = "nothing is known of " + name + " yet: no list has answered about it"
	case now.Sub(end(x.Watched)) > p.gap:
		x.Words = "nothing new is known of " + name + ": no list has answered about it since " + day(end(x.Watched))
	default:
		clean, left := x.Watched[0].From, time.Time{}
		for _, l := range x.Listings {
			clean, left = later(clean, l.Until), later(left, l.Until)
		}
		silent := p.silent(lists, now)
		switch {
		case !left.IsZero() && now.Sub(left) < rest:
			x.Fit, x.Words = FitWait, fmt.Sprintf("%s should rest until %s: clean only since %s", name, day(left.Add(rest)), day(clean))
		case silent != "":
			x.Words = name + " may be listed: no answer about it from " + silent + "; clean on the other lists since " + day(clean)
		case left.IsZero() && now.Sub(clean) < rest:
			x.Fit, x.Words = FitYes, name+" can be given out: on no list, but watched only since "+day(clean)
		default:
			x.Fit, x.Words = FitYes, name+" can be given out: clean since "+day(clean)
		}
		if off := unwatched(x.Watched, clean); off > 0 {
			x.Words += fmt.Sprintf(", but not watched for %s of that", long(off))
		}
	}
	if before != "" {
		x.Words += "; " + before
	}
	return x
}

// silent names the lists that have not answered about an address lately. It may be on them.
func (p *past) silent(lists []Standing, now time.Time) string {
	var names []string
	for i := range lists {
		switch s := &lists[i]; {
		case !p.isSilent(s, now):
		case s.Checked.IsZero():
			names = append(names, s.List+" yet")
		default:
			names = append(names, s.List+" since "+day(s.Checked))
		}
	}
	return strings.Join(names, ", ")
}

func (p *past) isSilent(s *Standing, now time.Time) bool {
	return s.Says == dnslist.Unknown || s.Says != dnslist.NoIPv6 && now.Sub(s.Checked).Abs() > p.gap
}

func bracketed(s string) string {
	if s == "" {
		return ""
	}
	return " (" + s + ")"
}

func day(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// long says how long something lasted, roughly.
func long(d time.Duration) string {
	n, unit := int((d+12*time.Hour)/(24*time.Hour)), "day"
	if d < 36*time.Hour {
		n, unit = max(1, int((d+30*time.Minute)/time.Hour)), "hour"
	}
	if n == 1 {
		return "1 " + unit
	}
	return fmt.Sprintf("%d %ss", n, unit)
}

// former names the listings that have ended, summed up by list and year.
func former(all []Listing) string {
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
			i, sums = len(sums), append(sums, sum{list: l.List, year: year})
		}
		sums[i].d += l.Until.Sub(l.From)
	}
	slices.SortStableFunc(sums, func(a, b sum) int { return cmp.Or(b.year-a.year, cmp.Compare(b.d, a.d)) })
	var words []string
	for _, s := range sums[:min(len(sums), mostNamed)] {
		words = append(words, fmt.Sprintf("by %s for %s in %d", s.list, long(s.d), s.year))
	}
	if len(words) == 0 {
		return ""
	}
	if n := len(sums) - len(words); n > 0 {
		words = append(words, fmt.Sprintf("and %d times more", n))
	}
	return "listed " + strings.Join(words, ", ")
}

// answers are the times in which at least one list answered.
func (p *past) answers() (all []Period) {
	for _, list := range p.lists {
		all = append(all, list...)
	}
	slices.SortFunc(all, func(a, b Period) int { return a.From.Compare(b.From) })
	var out []Period
	for _, x := range all {
		if n := len(out); n > 0 && x.From.Sub(out[n-1].Until) <= p.gap {
			out[n-1].Until = later(out[n-1].Until, x.Until)
			continue
		}
		out = append(out, x)
	}
	return out
}

// heard is when the last list answered about an address.
func heard(lists []Standing) (t time.Time) {
	for _, s := range lists {
		if s.Says != dnslist.NoIPv6 {
			t = later(t, s.Checked)
		}
	}
	return t
}

// overlap returns the times that are in both lists. What goes on in a counts until a time.
func overlap(a, b []Period, until time.Time) (out []Period) {
	for _, x := range a {
		if x.Until.IsZero() {
			x.Until = until
		}
		for _, y := range b {
			from, until := later(x.From, y.From), y.Until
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

// unwatched sums up the gaps since a time.
func unwatched(list []Period, since time.Time) (d time.Duration) {
	for i := 1; i < len(list); i++ {
		if from := later(since, list[i-1].Until); list[i].From.After(from) {
			d += list[i].From.Sub(from)
		}
	}
	return d
}
