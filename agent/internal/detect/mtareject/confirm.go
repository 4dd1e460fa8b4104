package mtareject

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// A Refusal is one that a list has confirmed.
type Refusal struct {
	Source      netip.Addr
	List        string // the zone without a key, or List.Homes if the source is in a range of homes
	Words       string // the list and what it says, as in "zen.spamhaus.org (XBL)"
	Sessions    int    // in which the mail server has refused the source
	First, Last time.Time
}

// question asks whether a list confirms a refusal.
type question struct {
	a    netip.Addr
	list *list
}

// Due returns a source about which a list would be asked now, as if the list had confirmed the refusal. It is for old logs: no list can be
// asked about the past, and Run does not run.
func (b *Tracker) Due() (r Refusal, ok bool) {
	select {
	case q := <-b.asks:
		b.mu.Lock()
		defer b.mu.Unlock()
		s := b.sources.get(q.a)
		if s == nil || q.list.leaks() {
			return r, false
		}
		s.next = s.last + int64(Lasts/time.Second)
		return q.refusal(s, dnslist.Opinion{}), true
	default:
		return r, false
	}
}

func (q *question) refusal(s *source, says dnslist.Opinion) Refusal {
	r := Refusal{Source: q.a, List: q.list.Zone, Words: q.list.Name, Sessions: int(s.sessions), First: time.Unix(s.first, 0), Last: time.Unix(s.last, 0)}
	if says.Words != "" {
		r.Words += " (" + says.Words + ")"
	}
	if says.Home {
		r.List = cmp.Or(q.list.Homes(), r.List)
	}
	return r
}

// site is a Site whose filter has been read.
type site struct {
	zone   string
	counts *dnslist.Pattern // nil: any answer
	weight int
}

func newSite(zone string, x *Site) site {
	s := site{zone: zone, weight: x.Weight}
	if x.Filter == "" {
		return s
	}
	if p, err := dnslist.ParsePattern(x.Filter); err == nil {
		s.counts = &p
	}
	return s
}

func (s *site) matches(codes []netip.Addr) bool {
	return len(codes) > 0 && (s.counts == nil || slices.ContainsFunc(codes, s.counts.Match))
}

// answer asks about a source, and passes it on if the lists refuse it as the mail server does.
func (b *Tracker) answer(ctx context.Context, q *question) {
	known := b.o.Known(q.a)
	if !b.engine.Has(q.list.Zone) {
		b.setLists() // the log has just named the list, and Run may be busy with the settings
	}
	says, refused, sure := b.ask(ctx, q, known)
	b.mu.Lock()
	s := b.sources.get(q.a)
	if !sure || s == nil || s.exempt {
		b.mu.Unlock()
		return
	}
	if !refused {
		q.list.failed.denied++
		b.mu.Unlock()
		return
	}
	q.list.failed.agreed++
	s.next = s.last + int64(Lasts/time.Second)/2 // in a dry run it goes on
	s.blocked = q.a
	r := q.refusal(s, says)
	b.mu.Unlock()
	if known {
		return // the list names a good sender, whom nobody but the mail server refuses
	}
	b.enforce() // the list may be new
	b.mu.Lock()
	blocks := slices.Contains(b.enforced, r.List)
	b.mu.Unlock()
	if blocks {
		b.o.Confirmed(r)
	}
}

// ask asks the list that refused a source. If that is one of postscreen's, it asks its other lists too until their weights are enough. sure is
// false if an answer is missing.
func (b *Tracker) ask(ctx context.Context, q *question, known bool) (says dnslist.Opinion, refused, sure bool) {
	says = b.engine.AskOne(ctx, q.list.Zone, q.a, known)
	if says.Unknown != "" {
		return says, false, false
	}
	b.mu.Lock()
	sites, enough := b.sites, max(1, b.enough)
	b.mu.Unlock()
	weigh := func(zone string, codes []netip.Addr) (sum int) {
		for _, s := range sites {
			if s.zone == zone && s.matches(codes) {
				sum += cmp.Or(s.weight, enough) // smtpd needs no other list
			}
		}
		return sum
	}
	named := func(s site) bool { return s.zone == q.list.Zone }
	if !slices.ContainsFunc(sites, named) { // only the log names it
		return says, len(says.Codes) > 0, true
	}
	sum := weigh(q.list.Zone, says.Codes)
	if !slices.ContainsFunc(sites, func(s site) bool { return named(s) && s.weight > 0 }) {
		return says, sum >= enough, true
	}
	sure = true
	asked := map[string]bool{q.list.Zone: true}
	for _, s := range sites {
		if sum >= enough {
			return says, true, true
		}
		if s.weight > 0 && !asked[s.zone] {
			asked[s.zone] = true
			o := b.engine.AskOne(ctx, s.zone, q.a, known)
			sum += weigh(s.zone, o.Codes)
			sure = sure && o.Unknown == ""
		}
	}
	return says, sum >= enough, sure || sum >= enough
}
