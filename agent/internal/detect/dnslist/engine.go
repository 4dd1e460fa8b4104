// Package dnslist asks DNS lists (DNSBL and DNSWL, RFC 5782) about sources, and returns what they say in points. It does not judge sources.
//
//	log path -> Collector -> queue -> workers, which ask all lists and the reverse DNS -> Finding
//
// An answer counts only by the list's table of codes (presets.go). A list that answers with errors, that lists its own test
// entries wrongly, or that lists nearly everybody is suspended until it is right again (zone.go). Each list has a rate and a
// daily budget; IPv6 may use half of it.
//
// A list's key is secret. It is in no name, error, status or log line: errors are printed by their Words, which have no names.
package dnslist

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// Resolver is the part of resolve.Resolver that is used here.
type Resolver interface {
	Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	FCrDNS(ctx context.Context, a netip.Addr) resolve.Names
}

// Options is what NewEngine needs. Lists (with their keys loaded) and Resolver must be set.
type Options struct {
	Lists    []List
	Saved    []byte // what Save returned in an earlier life: the queries of the day
	Resolver Resolver
	Found    func(Finding)         // called by the workers, several at a time
	Known    func(netip.Addr) bool // says whether mail of a source was accepted before; called by the workers
	Skip     func(netip.Addr) bool // says whether a source need not be asked about; called by the workers
	Private  bool                  // ask about private addresses too
	// Published is the TXT record of the test entry of lists that an mxshield publishes, see Refusing.
	Published string
	Queue     int           // sources that may wait; default 10,000
	Workers   int           // default 32
	Sources   int           // that are remembered, with about 300 bytes each; default 32,768
	Timeout   time.Duration // for all questions about one source; default 5 s
	Now       func() time.Time
	Log       *slog.Logger
}

// Engine asks the lists. Make it with NewEngine. Run does the work.
type Engine struct {
	o     Options
	zones atomic.Pointer[[]*zone]
	rdns  chan struct{} // slots

	batches chan []note   // from a Collector
	spare   chan []note   // back to it
	offered atomic.Int64  // sources in batches that wait
	refused atomic.Uint64 // sources in batches that were dropped because too many waited

	setting sync.Mutex    // one SetLists at a time
	news    chan struct{} // the lists have changed
	mu      sync.Mutex
	queue   waiting
	sources sources
	epoch   uint32 // rises when a list is suspended or removed; older findings confirm nothing
	asked   uint64
	dropped uint64
	done    uint64

	savedAt time.Time
	saved   []byte // what Save returned last
	ended   bool   // Run has ended
}

// NewEngine checks the options. It starts nothing.
func NewEngine(o Options) *Engine {
	def := func(n *int, v int) {
		if *n <= 0 {
			*n = v
		}
	}
	def(&o.Queue, 10_000)
	def(&o.Workers, 32)
	def(&o.Sources, 32_768)
	if o.Timeout <= 0 {
		o.Timeout = 5 * time.Second
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Found == nil {
		o.Found = func(Finding) {}
	}
	if o.Skip == nil {
		o.Skip = func(netip.Addr) bool { return false }
	}
	if o.Known == nil {
		o.Known = func(netip.Addr) bool { return false }
	}
	e := &Engine{
		o: o, queue: newWaiting(o.Queue), rdns: make(chan struct{}, rdnsSlots), sources: newSources(o.Sources),
		batches: make(chan []note, maxBatches), spare: make(chan []note, 16), news: make(chan struct{}, 1),
	}
	e.zones.Store(new([]*zone))
	e.SetLists(o.Lists)
	<-e.news // Run begins with a test anyway
	e.load(o.Saved)
	return e
}

// SetLists replaces the lists. An unchanged one keeps its state; another one is tested first. Earlier findings confirm nothing
// any more if a list is gone.
func (e *Engine) SetLists(lists []List) {
	e.setting.Lock()
	defer e.setting.Unlock()
	was := *e.zones.Load()
	now := make([]*zone, 0, len(lists))
	kept := 0
	for _, l := range lists {
		if l.Rate <= 0 {
			l.Rate = DefaultRate
		}
		if l.Daily <= 0 {
			l.Daily = DefaultDaily
		}
		z := &zone{List: l, e: e}
		for i := range z.fam {
			z.fam[i].state, z.fam[i].tested = New, make(chan struct{})
		}
		if i := slices.IndexFunc(was, func(o *zone) bool { return o.Zone == l.Zone }); i >= 0 {
			if reflect.DeepEqual(was[i].List, l) {
				z = was[i]
				kept++
			} else {
				z.resume(was[i].spent())
			}
		}
		now = append(now, z)
	}
	e.zones.Store(&now)
	select {
	case e.news <- struct{}{}:
	default:
	}
	if kept < len(was) {
		e.forget()
	}
}

// Run asks until ctx ends.
func (e *Engine) Run(ctx context.Context) error {
	var all sync.WaitGroup
	for range e.o.Workers {
		all.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case <-e.queue.ready:
					e.work(ctx, e.pop())
				}
			}
		})
	}
	all.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case list := <-e.batches:
				e.take(list)
			}
		}
	})
	all.Go(func() {
		tick := time.NewTicker(10 * time.Second)
		defer tick.Stop()
		for {
			for _, z := range *e.zones.Load() {
				for fam := range z.fam {
					if z.due(fam, e.o.Now()) {
						all.Go(func() {
							ctx, cancel := context.WithTimeout(ctx, probeTime)
							defer cancel()
							z.probe(ctx, fam)
						})
					}
				}
			}
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			case <-e.news:
			}
		}
	})
	all.Wait()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.ended = true
	return nil
}

var cgnat = netip.MustParsePrefix("100.64.0.0/10")

// askable says whether lists can have an address.
func (e *Engine) askable(a netip.Addr) bool {
	if !a.IsValid() || !a.IsGlobalUnicast() || a.Is4() && a.As4()[0] == 0 {
		return false
	}
	return e.o.Private || !a.IsPrivate() && !cgnat.Contains(a)
}

// askLocked queues a source, unless a recent answer is known. It never waits. It returns nil if the source was not queued.
func (e *Engine) askLocked(a netip.Addr, now time.Time) *source {
	k := keyOf(a)
	s := e.sources.get(k)
	if s != nil {
		outdated := s.epoch != e.epoch && s.found != nil && s.found.Listed()
		if s.pending || !outdated && s.holds(now) {
			return nil
		}
	}
	e.pushLocked(a)
	if s == nil {
		s = e.sources.add(k)
	} else {
		e.sources.touch(s)
	}
	s.pending = true
	return s
}

// holds says whether what was found is still valid. A clock that was set back does not prolong it.
func (s *source) holds(now time.Time) bool {
	left := s.until - now.Unix()
	return left > 0 && left <= int64(ttlMost/time.Second)
}

// pushLocked queues a source. Another one that has to go for it can be queued again.
func (e *Engine) pushLocked(a netip.Addr) {
	e.asked++
	if gone := e.queue.push(a); gone.IsValid() {
		e.asked--
		e.dropped++
		if s := e.sources.get(keyOf(gone)); s != nil {
			s.pending = false
		}
	}
}

func (e *Engine) pop() netip.Addr {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.queue.pop()
}

// Rejected notes n lines in which the mail server refuses a source because of a list. It returns true if our own question has
// confirmed that. If there is no answer yet, the source is queued, and Finding.Rejects has the number of these lines.
func (e *Engine) Rejected(a netip.Addr, n int) (confirmed bool) {
	a = a.Unmap().WithZone("")
	if !e.askable(a) {
		return false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	now := e.o.Now()
	s := e.sources.get(keyOf(a))
	if s != nil && !s.pending && e.validLocked(s, now) {
		return s.found.Listed()
	}
	if s == nil || !s.pending {
		s = e.askLocked(a, now)
	}
	if s != nil {
		s.rejects = uint16(min(int(s.rejects)+n, maxRejects))
	}
	return false
}

func (e *Engine) validLocked(s *source, now time.Time) bool {
	return s.found != nil && s.epoch == e.epoch && s.holds(now)
}

// Recent returns what was found about a source, if it is still valid.
func (e *Engine) Recent(a netip.Addr) (Finding, bool) {
	a = a.Unmap().WithZone("")
	e.mu.Lock()
	defer e.mu.Unlock()
	if !a.IsValid() {
		return Finding{}, false
	}
	if s := e.sources.get(keyOf(a)); s != nil && e.validLocked(s, e.o.Now()) {
		return *s.found, true
	}
	return Finding{}, false
}

// forget makes earlier findings invalid, because a list behind them may have been wrong.
func (e *Engine) forget() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.epoch++
}

// work asks about one source of the queue, and hands over the finding.
func (e *Engine) work(ctx context.Context, a netip.Addr) {
	e.mu.Lock()
	epoch := e.epoch
	e.mu.Unlock()
	f, skip := Finding{TTL: ttlOff}, e.o.Skip(a)
	if !skip {
		f = e.check(ctx, a)
	}
	if ctx.Err() != nil {
		return
	}
	defer e.finished() // after Found has returned, so that Status.Done includes its effects
	e.mu.Lock()
	s := e.sources.get(keyOf(a))
	if s == nil { // pushed out meanwhile
		s = e.sources.add(keyOf(a))
	}
	s.pending, s.until, s.epoch, s.found = false, e.o.Now().Add(f.TTL).Unix(), epoch, nil
	f.Rejects, s.rejects = int(s.rejects), 0
	if !skip {
		kept := f
		kept.Rejects, kept.Unknown = 0, nil
		s.found = &kept
	}
	stale := e.epoch != epoch
	e.mu.Unlock()
	if skip || stale && f.Listed() {
		return // a list was suspended meanwhile, perhaps one of these; the next event asks again
	}
	e.o.Found(f)
}

func (e *Engine) finished() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.done++
}

// check asks all lists and the reverse DNS about one source.
func (e *Engine) check(ctx context.Context, a netip.Addr) Finding {
	ctx, cancel := context.WithTimeout(ctx, e.o.Timeout)
	defer cancel()
	zones := *e.zones.Load()
	outs := make([]outcome, len(zones))
	var all sync.WaitGroup
	for i, z := range zones {
		all.Go(func() { outs[i] = z.about(ctx, a) })
	}
	names := e.names(ctx, a)
	all.Wait()

	f := Finding{Source: a, TTL: ttlMost, RDNS: names.State, Names: names.Verified}
	if names.State == resolve.StateTemporary {
		f.TTL = ttlNames
	}
	against, listings := 0, make([]*Listing, len(outs))
	for i, o := range outs {
		z := zones[i]
		switch {
		case o.err != nil:
			f.Unknown = append(f.Unknown, z.Name+": "+o.err.Words())
			f.TTL = min(f.TTL, ttlUnknown)
		case o.reason != "":
			f.Unknown = append(f.Unknown, z.Name+": "+o.reason)
			if o.off {
				f.TTL = min(f.TTL, ttlOff)
			} else {
				f.TTL = min(f.TTL, ttlUnknown)
			}
		default:
			f.TTL = min(f.TTL, o.ttl)
		}
		if len(o.codes) == 0 {
			continue
		}
		l := Listing{Zone: z.Name, Codes: o.codes}
		l.Points, l.Words = z.Points(o.codes)
		if l.Points > 0 {
			against++
		}
		listings[i] = &l
	}
	known := e.o.Known(a)
	for i, o := range outs {
		if o.err != nil || o.reason != "" {
			continue
		}
		z, l := zones[i], listings[i]
		m := mark{known: known}
		if l != nil {
			m.yes, m.welcome, m.agreed = l.Points > 0, l.Points < 0, against > 1
		}
		if reason, hint := z.tally(m); reason != "" {
			z.suspend(-1, reason, hint, breakerOut)
			f.Unknown = append(f.Unknown, z.Name+": "+reason)
			continue
		}
		if l == nil {
			continue
		}
		f.Listings = append(f.Listings, *l)
		f.Sum += l.Points
	}
	f.TTL = max(ttlLeast, min(f.TTL, ttlMost))
	return f
}

// The sources themselves run the reverse DNS. If theirs does not answer, the lists must be asked all the same. So only a few are
// asked at once, for a short time. If there is no free slot, the name is unknown, which counts nothing.
const (
	rdnsSlots = 16
	rdnsTime  = 2 * time.Second
)

// names asks for the reverse names of a source.
func (e *Engine) names(ctx context.Context, a netip.Addr) resolve.Names {
	select {
	case e.rdns <- struct{}{}:
		defer func() { <-e.rdns }()
	default:
		return resolve.Names{State: resolve.StateTemporary, Err: resolve.ErrBusy}
	}
	ctx, cancel := context.WithTimeout(ctx, rdnsTime)
	defer cancel()
	return e.o.Resolver.FCrDNS(ctx, a)
}

// about asks one list about a source.
func (z *zone) about(ctx context.Context, a netip.Addr) outcome {
	fam := famOf(a)
	if !z.ready(ctx, fam) {
		z.mu.Lock()
		defer z.mu.Unlock()
		z.skipped++
		f := &z.fam[fam]
		switch f.state {
		case Unsupported:
			return outcome{clean: true, ttl: ttlMost, unsupported: true}
		case Suspended:
			return outcome{reason: "suspended: " + f.reason, off: true}
		}
		return outcome{reason: "not tested yet"}
	}
	o := z.query(ctx, a, false)
	switch {
	case o.err != nil:
		if errors.Is(o.err, errBudget) || errors.Is(o.err, resolve.ErrBusy) || errors.Is(ctx.Err(), context.Canceled) {
			return o // not the list's fault
		}
		z.mu.Lock()
		z.errs++
		z.streak++
		bad := z.streak >= maxErrors
		z.mu.Unlock()
		if bad {
			z.suspend(-1, fmt.Sprintf("%d queries in a row failed, the last one: %s", maxErrors, o.err.Words()), z.silence(o.err), 0)
		}
		return o
	case o.reason != "":
		z.mu.Lock()
		z.errs++
		z.mu.Unlock()
		z.suspend(-1, o.reason, o.hint, 0)
		return o
	}
	z.mu.Lock()
	z.streak = 0
	z.mu.Unlock()
	if p, _ := z.Points(o.codes); (p != 0 || z.policy(o.codes)) && !z.believe(ctx, fam) {
		return outcome{reason: "its answer is not believed"}
	}
	return o
}
