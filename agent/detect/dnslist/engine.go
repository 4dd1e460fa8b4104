// Package dnslist queries DNSBLs and DNSWLs (RFC 5782) for sources and converts the answers to points. It does not
// decide on blocks.
//
//	log processing -> Collector -> queue -> workers, which query all lists and reverse DNS -> Finding
//
// An answer is scored by the list's table of return codes (package dnsbl). A list that returns errors, fails its test
// entries or lists nearly every source is suspended until it passes its health check again (health_check.go). Each list
// has a rate limit and a daily query budget. Queries about IPv6 addresses may use half of that budget.
//
// A list's access key is secret and never appears in a name, error, status or log line. DNS errors are formatted with
// resolve.Error.Redacted, which omits the query name.
package dnslist

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
)

// Resolver is the subset of resolve.Resolver that this package uses.
type Resolver interface {
	Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	FCrDNS(ctx context.Context, a netip.Addr) resolve.Names
}

// Options configures an Engine. Lists (with their keys loaded) and Resolver must be set.
type Options struct {
	Lists    []dnsbl.List
	Saved    []byte // today's query counts, as Save returned them before the restart
	Resolver Resolver
	// Scoring, if set, is an engine that queries the same lists for their points. Its rate limits and daily budgets
	// apply to the queries of both, and Status also reports a list as suspended if that engine has found it faulty.
	Scoring *Engine

	// The workers call these functions for each source.
	HasAcceptedMail func(netip.Addr) bool // reports whether mail from the source was accepted before
	Skip            func(netip.Addr) bool // reports whether the source need not be queried

	// IsIdle, if set, reports whether nothing depends on the list with this zone now. Its next health check then waits
	// until that changes, or until the list is queried.
	IsIdle func(zone string) bool

	QueryPrivate bool // also query private addresses
	// PublishedTXT is the TXT record that DNSBLs published by mxshield return for their RFC 5782 test entry. The engine
	// uses it to recognize such lists; see checkMTAList.
	PublishedTXT string

	QueueSize  int           // maximum number of queued sources; default 10,000
	Workers    int           // number of worker goroutines; default 32
	MaxSources int           // maximum number of cached sources, about 300 bytes each; default 32,768
	Timeout    time.Duration // time limit for all queries about one source; default 5 s

	Now func() time.Time
	Log *slog.Logger
}

// Engine queries the lists in the background. Create it with NewEngine and start it with Run.
//
// A source is a client's IPv4 address or IPv6 /64, and its Finding is the combined answer of all lists. The Engine
// caches each Finding until its TTL ends. If a list turns out to be faulty, the cached findings may be wrong too. The
// Engine then starts a new epoch, which marks all of them as outdated at once.
type Engine struct {
	opts      Options
	zones     atomic.Pointer[[]*zone] // the lists with their state; the slice is replaced, never modified
	rdnsSlots chan struct{}           // semaphore for reverse DNS lookups

	batches      chan []compactAddr // batches sent by a Collector
	batchedCount atomic.Int64       // number of sources in unprocessed batches

	droppedCount atomic.Uint64 // number of sources dropped because the queue was full or too many batches were waiting
	doneCount    atomic.Uint64
	stopped      atomic.Bool // whether Run has returned

	setListsMu  sync.Mutex  // serializes SetLists
	checkNeeded wake.Signal // signals Run that a list needs a health check at once

	wildcardFound wake.Signal // see WildcardFound

	mu      sync.Mutex
	queue   sourceQueue
	sources recent.LRU[uint64, cachedSource] // by netkey.Of
	// findingEpoch is incremented when a list is suspended or removed, which invalidates all cached results.
	findingEpoch uint32
	queuedCount  uint64

	savedAt        time.Time
	lastSavedState []byte // query counts as last returned by Save
}

// A cachedSource is the cache entry of one source. An IPv6 /64 has one entry, because DNSBLs do not list longer
// prefixes, and an attacker may control a whole /64.
type cachedSource struct {
	finding   *Finding // nil until there is a result
	expiresAt int64    // Unix time at which the cached result expires
	epoch     uint32   // Engine.findingEpoch when the queries began
	pending   bool     // the source is queued, or is being queried
}

// NewEngine returns an Engine, with defaults for unset options. It starts no goroutine.
func NewEngine(o Options) *Engine {
	o.QueueSize = cmp.Or(o.QueueSize, 10_000)
	o.Workers = cmp.Or(o.Workers, 32)
	o.MaxSources = cmp.Or(o.MaxSources, 32_768)
	o.Timeout = cmp.Or(o.Timeout, 5*time.Second)
	if o.Now == nil {
		o.Now = time.Now
	}
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	if o.Skip == nil {
		o.Skip = func(netip.Addr) bool { return false }
	}
	if o.HasAcceptedMail == nil {
		o.HasAcceptedMail = func(netip.Addr) bool { return false }
	}

	e := &Engine{
		opts:        o,
		queue:       newSourceQueue(o.QueueSize),
		rdnsSlots:   make(chan struct{}, maxRDNSLookups),
		batches:     make(chan []compactAddr, maxBatches),
		checkNeeded: wake.New(),

		wildcardFound: wake.New(),
	}

	e.zones.Store(new([]*zone))
	e.SetLists(o.Lists)
	<-e.checkNeeded // discard the signal from SetLists, because Run checks all lists at startup anyway
	e.restoreBudgets(o.Saved)
	return e
}

// SetLists replaces the lists. An unchanged list keeps its state, and a new or changed list is tested before use. If a
// list was removed or changed, earlier findings become invalid.
func (e *Engine) SetLists(lists []dnsbl.List) {
	e.setListsMu.Lock()
	defer e.setListsMu.Unlock()

	previous := *e.zones.Load()
	zones := make([]*zone, 0, len(lists))
	unchanged := 0
	for _, list := range lists {
		list.Rate = cmp.Or(max(list.Rate, 0), dnsbl.DefaultRate)
		list.DailyBudget = cmp.Or(max(list.DailyBudget, 0), dnsbl.DefaultDailyBudget)
		z := &zone{List: list, engine: e}
		for i := range z.families {
			z.families[i].State = Untested
			z.families[i].checked = make(chan struct{})
		}

		// A changed list starts with a new state, but keeps today's query counts.
		if i := slices.IndexFunc(previous, func(o *zone) bool { return o.Zone == list.Zone }); i >= 0 {
			if reflect.DeepEqual(previous[i].List, list) {
				z = previous[i]
				unchanged++
			} else {
				z.restoreBudget(previous[i].budgetUsage())
			}
		}
		zones = append(zones, z)
	}

	e.zones.Store(&zones)
	e.checkNeeded.Notify()
	if unchanged < len(previous) {
		e.invalidateFindings()
	}
}

// Lists returns the lists, with their access keys. A nil Engine has none.
func (e *Engine) Lists() (lists []dnsbl.List) {
	if e == nil {
		return nil
	}
	for _, z := range *e.zones.Load() {
		lists = append(lists, z.List)
	}
	return lists
}

// scoringZones returns the lists that add points. The Engine queries the others only for Report, but keeps their
// budgets; see Options.Scoring.
func (e *Engine) scoringZones() []*zone {
	return slices.DeleteFunc(slices.Clone(*e.zones.Load()), func(z *zone) bool { return z.ConfirmOnly })
}

// Run tests the lists and queries them for queued sources until ctx is done. Its workers pass the result for each
// source to onFinding, which may be nil if no source is ever queued.
func (e *Engine) Run(ctx context.Context, onFinding func(Finding)) error {
	processNext := func(struct{}) { e.processSource(ctx, e.pop(), onFinding) }

	var all sync.WaitGroup
	for range e.opts.Workers {
		all.Go(func() { task.Consume(ctx, e.queue.ready, processNext) })
	}
	all.Go(func() { task.Consume(ctx, e.batches, e.enqueueBatch) }) // the sources that Collectors send
	all.Go(func() { e.runHealthChecks(ctx) })
	all.Wait()

	e.stopped.Store(true)
	return nil
}

// runHealthChecks starts each health check when it is due, until ctx is done.
func (e *Engine) runHealthChecks(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()

	for {
		for _, z := range *e.zones.Load() {
			if z.needsRandomCheck.Swap(false) {
				checks.Go(func() { z.runRandomCheck(ctx) })
			}

			isIdle := e.opts.IsIdle != nil && e.opts.IsIdle(z.Zone)
			for fam := range z.families {
				if z.claimHealthCheck(fam, isIdle, e.opts.Now()) {
					checks.Go(func() { z.runHealthCheck(ctx, fam) })
				}
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-task.NextTick(10 * time.Second):
		case <-e.checkNeeded:
		}
	}
}

var (
	thisNetwork = netip.MustParsePrefix("0.0.0.0/8")
	cgnat       = netip.MustParsePrefix("100.64.0.0/10")
)

// isQueryable reports whether a is an address that a DNSBL can list.
func (e *Engine) isQueryable(a netip.Addr) bool {
	if !a.IsGlobalUnicast() || thisNetwork.Contains(a) {
		return false
	}
	return e.opts.QueryPrivate || !isPrivate(a)
}

func isPrivate(a netip.Addr) bool {
	return a.IsPrivate() || cgnat.Contains(a)
}

// enqueueLocked queues a source unless it is already queued or has a current cached finding. It never blocks.
func (e *Engine) enqueueLocked(a netip.Addr, now time.Time) {
	key := netkey.Of(a)
	s := e.sources.Get(key)
	if s != nil {
		// After a list was suspended, only the sources that were listed need to be queried again.
		outdated := s.epoch != e.findingEpoch && s.finding != nil && s.finding.Listed()
		isCurrent := !outdated && s.isFresh(now)
		if s.pending || isCurrent {
			return
		}
	}

	e.pushLocked(a)
	s = e.sources.Touch(key, e.opts.MaxSources)
	s.pending = true
}

// isFresh reports whether the cached result has not expired. Setting the clock back does not extend its lifetime.
func (s *cachedSource) isFresh(now time.Time) bool {
	secondsLeft := s.expiresAt - now.Unix()
	return secondsLeft > 0 && secondsLeft <= int64(maxTTL/time.Second)
}

// pushLocked queues a source. If the queue is full, the oldest source is evicted and may be queued again later.
func (e *Engine) pushLocked(a netip.Addr) {
	evicted := e.queue.push(a)
	if !evicted.IsValid() {
		e.queuedCount++
		return
	}

	e.droppedCount.Add(1)
	if s := e.sources.Get(netkey.Of(evicted)); s != nil {
		s.pending = false
	}
}

func (e *Engine) pop() netip.Addr {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.queue.pop()
}

func (e *Engine) hasValidFindingLocked(s *cachedSource, now time.Time) bool {
	return s.finding != nil && s.epoch == e.findingEpoch && s.isFresh(now)
}

// CachedFinding returns the cached finding for a source, if it is still valid.
func (e *Engine) CachedFinding(a netip.Addr) (Finding, bool) {
	a = a.Unmap().WithZone("")
	if !a.IsValid() {
		return Finding{}, false
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	if s := e.sources.Get(netkey.Of(a)); s != nil && e.hasValidFindingLocked(s, e.opts.Now()) {
		return *s.finding, true
	}
	return Finding{}, false
}

// invalidateFindings invalidates all cached findings, because a list that they rely on may have been wrong.
func (e *Engine) invalidateFindings() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.findingEpoch++
}

// processSource queries the lists for one queued source and passes the finding to onFinding.
func (e *Engine) processSource(ctx context.Context, a netip.Addr, onFinding func(Finding)) {
	e.mu.Lock()
	epoch := e.findingEpoch
	e.mu.Unlock()

	if e.opts.Skip(a) {
		if ctx.Err() == nil {
			e.storeFinding(a, nil, suspendedTTL, epoch) // keeps the source from being queued again at once
			e.doneCount.Add(1)
		}
		return
	}

	finding := e.queryAll(ctx, a)
	if ctx.Err() != nil {
		return
	}
	defer e.doneCount.Add(1) // runs after onFinding, so that a source counts as done only once its finding was handled

	isStale := e.storeFinding(a, new(finding), finding.TTL, epoch)
	if isStale && finding.Listed() {
		// A list that lists the source may have been suspended during the queries. The source is queried again when it
		// next appears in the log.
		return
	}

	onFinding(finding)
}

// storeFinding caches f, whose queries began in the given epoch, for the time ttl. f is nil for a skipped source. It
// reports whether the findings were invalidated during the queries.
func (e *Engine) storeFinding(a netip.Addr, f *Finding, ttl time.Duration, epoch uint32) (isStale bool) {
	e.mu.Lock()
	defer e.mu.Unlock()

	key := netkey.Of(a)
	s := e.sources.Get(key)
	if s == nil { // evicted from the cache during the queries
		s = e.sources.Touch(key, e.opts.MaxSources)
	}

	*s = cachedSource{finding: f, expiresAt: e.opts.Now().Add(ttl).Unix(), epoch: epoch}
	return e.findingEpoch != epoch
}

// ListByNumber returns the name and the delisting URL of the engine's list with number n. Both results are empty if the
// engine has no such list.
func (e *Engine) ListByNumber(n uint16) (name, delistURL string) {
	for _, list := range e.Lists() {
		if dnsbl.ListNumber(list.Zone) == n {
			return list.Name, list.DelistURL
		}
	}
	return "", ""
}
