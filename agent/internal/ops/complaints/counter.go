package complaints

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// A Counter remembers for a day who complained about whom. A reporter is only a number here: a hash of his name. It is safe for concurrent use.
type Counter struct {
	mu        sync.Mutex
	sources   map[netip.Prefix][]entry
	reporters map[uint64]activity
	entries   int
	changed   bool
}

// An entry is a complaint that counts.
type entry struct {
	Reporter uint64    `json:"r"`
	At       time.Time `json:"t"`
	Weight   float64   `json:"w"`
}

// activity is about how many sources a reporter has complained since a time.
type activity struct {
	since time.Time
	n     int
}

// Sum is what counts against a source.
type Sum struct {
	Reporters int     // who complained in the last day
	Weight    float64 // their sum; a reporter who complains about many sources has less than 1
	Last      time.Time
}

const (
	day        = 24 * time.Hour
	fullWeight = 3   // sources about which a reporter can complain in a day before he counts less
	mostADay   = 100 // sources of a reporter in a day
	maxPerOne  = 200 // reporters who are remembered for a source
	maxEntries = 50_000
)

// NewCounter returns an empty book.
func NewCounter() *Counter {
	return &Counter{sources: map[netip.Prefix][]entry{}, reporters: map[uint64]activity{}}
}

// Check says why a complaint would not count; nil if it would.
func (b *Counter) Check(source netip.Prefix, reporter uint64, now time.Time) *Refusal {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.check(source, reporter, now)
}

func (b *Counter) check(source netip.Prefix, reporter uint64, now time.Time) *Refusal {
	for _, e := range b.sources[source] {
		if e.Reporter == reporter && recent(e.At, now) {
			return refuse(Again, "", "this reporter has complained about %s within a day; that counts once", source)
		}
	}
	if b.activity(reporter, now).n >= mostADay {
		return refuse(TooMany, "", "this reporter has complained about %d sources within a day; more do not count", mostADay)
	}
	return nil
}

func recent(at, now time.Time) bool { return now.Sub(at) < day && at.Sub(now) < day } // a wrong clock may have written it

func (b *Counter) activity(reporter uint64, now time.Time) activity {
	if a := b.reporters[reporter]; recent(a.since, now) {
		return a
	}
	return activity{since: now}
}

// Add enters a complaint, and returns what counts against the source now.
func (b *Counter) Add(source netip.Prefix, reporter uint64, now time.Time) (Sum, *Refusal) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r := b.check(source, reporter, now); r != nil {
		return b.sum(source, now), r
	}
	if b.entries >= maxEntries {
		b.makeRoom(now)
	}
	a := b.activity(reporter, now)
	a.n++
	b.reporters[reporter], b.changed = a, true
	if len(b.sources[source]) < maxPerOne {
		b.sources[source] = append(b.sources[source], entry{reporter, now, min(1, fullWeight/float64(a.n))})
		b.entries++
	}
	return b.sum(source, now), nil
}

// Withdraw removes a complaint, because the reporter says that it was none. It returns false if there was none within a day.
func (b *Counter) Withdraw(source netip.Prefix, reporter uint64, now time.Time) (Sum, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	was := b.entries
	b.keep(source, func(e *entry) bool { return e.Reporter != reporter })
	return b.sum(source, now), b.entries < was
}

// Forget removes all complaints about sources inside some prefixes, as an unblock needs it.
func (b *Counter) Forget(list []netip.Prefix) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.sources) == 0 {
		return
	}
	gone := map[netip.Prefix]bool{}
	for _, p := range list {
		gone[p.Masked()] = true
	}
	for source := range b.sources {
		for bits := range source.Bits() + 1 {
			if p, err := source.Addr().Prefix(bits); err == nil && gone[p] {
				b.keep(source, func(*entry) bool { return false })
				break
			}
		}
	}
}

// Sum returns what counts against a source.
func (b *Counter) Sum(source netip.Prefix, now time.Time) Sum {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.sum(source, now)
}

func (b *Counter) sum(source netip.Prefix, now time.Time) (s Sum) {
	for _, e := range b.sources[source] {
		if recent(e.At, now) {
			s.Reporters++
			s.Weight += e.Weight
			s.Last = e.At
		}
	}
	return s
}

// Len returns about how many sources somebody complained within a day.
func (b *Counter) Len() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.sources)
}

// Sources returns all sources with complaints.
func (b *Counter) Sources() (list []netip.Prefix) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for source := range b.sources {
		list = append(list, source)
	}
	return list
}

// Expire forgets what is older than a day.
func (b *Counter) Expire(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.expire(now)
}

func (b *Counter) expire(now time.Time) {
	for source := range b.sources {
		b.keep(source, func(e *entry) bool { return recent(e.At, now) })
	}
	for r, a := range b.reporters {
		if !recent(a.since, now) {
			delete(b.reporters, r)
		}
	}
}

// keep removes the entries of a source that stays does not want.
func (b *Counter) keep(source netip.Prefix, stays func(*entry) bool) {
	list := b.sources[source]
	left := slices.DeleteFunc(list, func(e entry) bool { return !stays(&e) })
	if len(left) == len(list) {
		return
	}
	b.entries += len(left) - len(list)
	b.changed = true
	if b.sources[source] = left; len(left) == 0 {
		delete(b.sources, source)
	}
}

// makeRoom forgets what is old. If that is not enough, it forgets sources with a single complaint, in no order.
func (b *Counter) makeRoom(now time.Time) {
	b.expire(now)
	if len(b.reporters) > 2*maxEntries {
		clear(b.reporters)
	}
	for source, list := range b.sources {
		if b.entries < maxEntries*9/10 {
			return
		}
		if len(list) == 1 {
			b.keep(source, func(*entry) bool { return false })
		}
	}
	for source := range b.sources {
		if b.entries < maxEntries*9/10 {
			return
		}
		b.keep(source, func(*entry) bool { return false })
	}
}

// Save returns the book for Load; false if nothing has changed since the last call.
func (b *Counter) Save() ([]byte, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.changed {
		return nil, false
	}
	text, err := json.Marshal(b.sources)
	b.changed = err != nil
	return text, err == nil
}

// Load fills an empty book.
func (b *Counter) Load(text []byte, now time.Time) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	sources := map[netip.Prefix][]entry{}
	if err := json.Unmarshal(text, &sources); err != nil {
		return fmt.Errorf("read the complaints: %w", err)
	}
	b.sources = sources
	for _, list := range sources {
		b.entries += len(list)
		for _, e := range list {
			a := b.activity(e.Reporter, now)
			if e.At.Before(a.since) {
				a.since = e.At
			}
			a.n++
			b.reporters[e.Reporter] = a
		}
	}
	b.expire(now)
	return nil
}
