// Package reputation watches what DNS lists say of our own addresses. It asks once an hour, or more seldom if there are thousands, and makes an
// event of each change. Events are kept for a year. The past of each address is kept for many years (past.go), also if it left the config.
// fit.go sums it up in a sentence, for whoever gives the address to a customer.
//
// If a list does not answer, nothing changes: an address counts as delisted only when the list says so, or has said nothing for a month. Of an
// IPv6 network one address of each /64 is watched, because lists have /64s.
//
//	w, err := reputation.NewChecker(reputation.Options{Own: own, Lists: engine, Log: log})
//	w.Run(ctx)
//
// A [Monitor] (monitor.go) passes the events to the audit trail, the log, the status and the hook. about.go checks the
// reverse DNS, HELO name and SPF records for one address.
package reputation

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

const (
	mostOften = time.Hour              // between two questions about an address, give or take a twentieth
	pace      = 200 * time.Millisecond // between two addresses, at least
	patience  = 30 * time.Second       // for the answers about one address
	saveEvery = 5 * time.Minute        // if only the times of the questions have changed
	pastEvery = 15 * time.Minute       // if lists only said the same again
)

// Bounds.
const (
	MaxDaily  = 12_288               // addresses that are asked about in a day, each on all lists
	keep      = 365 * 24 * time.Hour // events
	maxEvents = 20_000
	maxPair   = 100 // events of one address and list
)

// Lists asks DNS lists. *dnslist.Engine is one.
type Lists interface {
	Report(ctx context.Context, a netip.Addr) []dnslist.Answer
}

// The values of Event.What.
const (
	Listed   = "listed"
	Delisted = "delisted"
	Changed  = "changed" // listed as before, with other codes
)

// An Event is the beginning, the end or a change of a listing.
type Event struct {
	Time    time.Time    `json:"time"`
	Address netip.Addr   `json:"address"`
	List    string       `json:"list"`
	What    string       `json:"what"`
	Codes   []netip.Addr `json:"codes,omitempty"`
	Words   string       `json:"words,omitempty"`
	TXT     string       `json:"txt,omitempty"` // the list's text; quote it, because it is from outside
}

// Standing is what one list says of one address.
type Standing struct {
	List    string         `json:"list"`
	Says    dnslist.Says   `json:"says"` // the last known answer; Unknown if there was none yet
	Since   time.Time      `json:"since,omitzero"`
	Checked time.Time      `json:"checked,omitzero"` // when the list last said so
	Why     string         `json:"why,omitempty"`    // why the last question had no answer
	Answer  dnslist.Answer `json:"answer"`           // the last known one
}

// Own is an address that is watched.
type Own struct {
	Address netip.Addr `json:"address"`
	Asked   time.Time  `json:"asked,omitzero"`
	Next    time.Time  `json:"next,omitzero"`
	Lists   []Standing `json:"lists"`
}

// Options configure a Checker. Own and Lists must be set.
type Options struct {
	Own   []netip.Prefix
	Lists Lists
	Daily int    // how many addresses may be asked about in a day; default and most MaxDaily
	Saved []byte // what Save returned before the restart
	Past  []byte // what SavePast returned
	// Happened is called with each event, one at a time. It must not wait.
	Happened func(Event)
	Now      func() time.Time
	Log      *slog.Logger
}

// Checker watches our own addresses. Its methods may be called at the same time.
type Checker struct {
	o     Options
	every time.Duration // between two questions about an address

	mu     sync.Mutex // guards the fields below
	own    []*Own
	index  map[netip.Addr]*Own
	past   *past
	kept   time.Time // when SavePast returned something
	events []Event   // the oldest first
	dirty  bool      // there was an event since the last Save
	asked  bool      // there was a question since then
	saved  time.Time
}

// NewChecker returns a Checker. Run asks the lists.
func NewChecker(o Options) (*Checker, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Happened == nil {
		o.Happened = func(Event) {}
	}
	list, err := config.OwnAddresses(o.Own)
	if err != nil {
		return nil, err
	}
	w := &Checker{o: o, every: interval(len(list), o.Daily), index: map[netip.Addr]*Own{}}
	w.load(list, o.Now())
	return w, nil
}

// interval is how often an address is asked about, so that lists are not asked more than daily times a day.
func interval(addresses, daily int) time.Duration {
	if daily <= 0 || daily > MaxDaily {
		daily = MaxDaily
	}
	return max(mostOften, time.Duration(addresses)*24*time.Hour/time.Duration(daily))
}

// forgetLocked drops events that are older than a year, or, because the clock was wrong, a year in the future.
func (w *Checker) forgetLocked(now time.Time) {
	w.events = slices.DeleteFunc(w.events, func(e Event) bool { return now.Sub(e.Time) > keep || e.Time.Sub(now) > keep })
	if n := len(w.events) - maxEvents; n > 0 {
		w.events = slices.Delete(w.events, 0, n)
	}
}

// Run asks about the addresses until ctx ends.
func (w *Checker) Run(ctx context.Context) {
	defer func() {
		w.mu.Lock()
		w.saved, w.kept = time.Time{}, time.Time{} // what is new is saved now
		w.mu.Unlock()
	}()
	for {
		own, at := w.due()
		wait := w.pace()
		if own == nil {
			wait = mostOften
		} else {
			wait = max(wait, min(at.Sub(w.o.Now()), time.Minute)) // the clock may be set meanwhile
		}
		t := time.NewTimer(wait)
		select {
		case <-ctx.Done():
			t.Stop()
			return
		case <-t.C:
		}
		if own == nil || w.o.Now().Before(at) && at.Sub(w.o.Now()) <= 2*w.every {
			continue
		}
		one, cancel := context.WithTimeout(ctx, patience)
		answers := w.o.Lists.Report(one, own.Address)
		cancel()
		if ctx.Err() != nil {
			return
		}
		for _, e := range w.take(own, answers) {
			w.o.Happened(e)
		}
	}
}

// pace is the time between two addresses, so that thousands are spread over the day.
func (w *Checker) pace() time.Duration {
	if w.every == mostOften {
		return pace
	}
	return w.every / time.Duration(len(w.own))
}

// due returns the address to ask about next, and when.
func (w *Checker) due() (*Own, time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var next *Own
	for _, o := range w.own {
		if next == nil || o.Next.Before(next.Next) {
			next = o
		}
	}
	if next == nil {
		return nil, time.Time{}
	}
	return next, next.Next
}

// take compares answers with the last ones, and returns the events.
func (w *Checker) take(own *Own, answers []dnslist.Answer) (events []Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.o.Now()
	own.Asked, own.Next = now, now.Add(w.every-w.every/20+time.Duration(rand.Int64N(int64(w.every/10))))
	w.asked = true
	// This drops lists that left the config.
	lists := make([]Standing, 0, len(answers))
	for _, a := range answers {
		s := Standing{List: a.Zone, Says: dnslist.Unknown}
		if i := slices.IndexFunc(own.Lists, func(s Standing) bool { return s.List == a.Zone }); i >= 0 {
			s = own.Lists[i]
		}
		if a.Says == dnslist.Unknown {
			s.Why = a.Why
			if s.doubtful(now) {
				e := Event{Time: now.UTC().Truncate(time.Second), Address: own.Address, List: a.Zone, What: Delisted, Codes: s.Answer.Codes, Words: s.Answer.Words}
				w.addLocked(e)
				events = append(events, e)
				s = Standing{List: a.Zone, Says: dnslist.Unknown, Checked: s.Checked, Why: a.Why}
			}
			lists = append(lists, s)
			continue
		}
		e := Event{Time: now.UTC().Truncate(time.Second), Address: own.Address, List: a.Zone, Codes: a.Codes, Words: a.Words, TXT: a.TXT}
		switch was, is := s.Says == dnslist.Listed, a.Says == dnslist.Listed; {
		case is && !was:
			e.What = Listed
		case was && !is:
			e.What, e.Codes, e.Words, e.TXT = Delisted, s.Answer.Codes, s.Answer.Words, ""
		case is && !slices.Equal(s.Answer.Codes, a.Codes):
			e.What = Changed
		}
		if s.Says != a.Says {
			s.Since = now.UTC().Truncate(time.Second)
		}
		s.Says, s.Checked, s.Why, s.Answer = a.Says, now.UTC().Truncate(time.Second), "", a
		w.past.answered(own.Address, a, s.Since, s.Checked)
		if again := s.Since.Add(confirmAfter + time.Second); a.Says == dnslist.Listed && now.Before(again) && again.Before(own.Next) {
			own.Next = again
		}
		lists = append(lists, s)
		if e.What != "" {
			w.addLocked(e)
			events = append(events, e)
		}
	}
	own.Lists = lists
	return events
}

// doubtful says whether a listing ends although the list does not answer: it broke right after it had listed the address, or it is dead.
func (s *Standing) doubtful(now time.Time) bool {
	silent := now.Sub(s.Checked)
	return s.Says == dnslist.Listed && (silent > longestDoubt || silent > shortDoubt && s.Checked.Sub(s.Since) < confirmAfter)
}

// addLocked adds an event. Of one address and list it keeps only the last maxPair, so that a list that changes all the time does not
// push out the events of others.
func (w *Checker) addLocked(e Event) {
	w.dirty = true
	pair, first := 0, -1
	for i := range w.events {
		if x := &w.events[i]; x.Address == e.Address && x.List == e.List {
			if pair++; first < 0 {
				first = i
			}
		}
	}
	if pair >= maxPair {
		w.events = slices.Delete(w.events, first, first+1)
	}
	w.events = append(w.events, e)
	w.forgetLocked(w.o.Now())
}
