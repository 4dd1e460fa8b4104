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
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
)

// Resolver is the subset of resolve.Resolver that this package uses.
type Resolver interface {
	Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	Fresh(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	FCrDNS(ctx context.Context, a netip.Addr) resolve.Names
}

// Options configures an Engine. Lists (with their keys loaded) and Resolver must be set.
type Options struct {
	Lists           []dnsbl.List
	Saved           []byte // today's query counts, as Save returned them before the restart
	Resolver        Resolver
	HasAcceptedMail func(netip.Addr) bool // reports whether mail from a source was accepted before; called by the workers
	Skip            func(netip.Addr) bool // reports whether a source need not be queried; called by the workers
	QueryPrivate    bool                  // also query private addresses
	// PublishedTXT is the TXT record that DNSBLs published by mxshield return for their RFC 5782 test entry. The engine
	// uses it to recognize such lists; see checkMTAList.
	PublishedTXT string
	QueueSize    int           // maximum number of queued sources; default 10,000
	Workers      int           // number of worker goroutines; default 32
	MaxSources   int           // maximum number of cached sources, about 300 bytes each; default 32,768
	Timeout      time.Duration // time limit for all queries about one source; default 5 s
	Now          func() time.Time
	Log          *slog.Logger
}

// Engine queries the lists in the background. Create it with NewEngine and start it with Run.
type Engine struct {
	opts      Options
	zones     atomic.Pointer[[]*zone]
	rdnsSlots chan struct{} // semaphore for reverse DNS lookups

	batches        chan []compactAddr // batches sent by a Collector
	freeBatches    chan []compactAddr // empty batches that a Collector can reuse
	batchedCount   atomic.Int64       // number of sources in unprocessed batches
	batchDropCount atomic.Uint64      // number of sources dropped because too many batches were waiting

	setListsMu   sync.Mutex  // serializes SetLists
	listsChanged wake.Signal // signals Run that the lists have changed
	mu           sync.Mutex
	queue        sourceQueue
	sources      sourceCache
	findingEpoch uint32 // incremented when a list is suspended or removed, which invalidates all cached results
	queuedCount  uint64
	droppedCount uint64
	doneCount    uint64

	savedAt        time.Time
	lastSavedState []byte // query counts as last returned by Save
	stopped        bool   // whether Engine.Run has returned
}

// NewEngine returns an Engine, with defaults for unset options. It starts no goroutine.
func NewEngine(o Options) *Engine {
	o.QueueSize = cmp.Or(max(o.QueueSize, 0), 10_000)
	o.Workers = cmp.Or(max(o.Workers, 0), 32)
	o.MaxSources = cmp.Or(max(o.MaxSources, 0), 32_768)
	o.Timeout = cmp.Or(max(o.Timeout, 0), 5*time.Second)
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
		opts:         o,
		queue:        newSourceQueue(o.QueueSize),
		rdnsSlots:    make(chan struct{}, maxRDNSLookups),
		sources:      newSourceCache(o.MaxSources),
		batches:      make(chan []compactAddr, maxBatches),
		freeBatches:  make(chan []compactAddr, 16),
		listsChanged: wake.New(),
	}
	e.zones.Store(new([]*zone))
	e.SetLists(o.Lists)
	<-e.listsChanged // discard the signal from SetLists, because Run checks all lists at startup anyway
	e.restoreBudgets(o.Saved)
	return e
}

// SetLists replaces the lists. An unchanged list keeps its state, and a new or changed list is tested before use. If a
// list was removed or changed, earlier findings become invalid.
func (e *Engine) SetLists(lists []dnsbl.List) {
	e.setListsMu.Lock()
	defer e.setListsMu.Unlock()
	was := *e.zones.Load()
	now := make([]*zone, 0, len(lists))
	unchanged := 0
	for _, l := range lists {
		l.Rate = cmp.Or(max(l.Rate, 0), dnsbl.DefaultRate)
		l.DailyBudget = cmp.Or(max(l.DailyBudget, 0), dnsbl.DefaultDailyBudget)
		z := &zone{List: l, engine: e}
		for i := range z.families {
			z.families[i].state, z.families[i].firstCheckDone = Untested, make(chan struct{})
		}
		if i := slices.IndexFunc(was, func(o *zone) bool { return o.Zone == l.Zone }); i >= 0 {
			if reflect.DeepEqual(was[i].List, l) {
				z = was[i]
				unchanged++
			} else {
				z.restoreBudget(was[i].budgetUsage())
			}
		}
		now = append(now, z)
	}
	e.zones.Store(&now)
	e.listsChanged.Notify()
	if unchanged < len(was) {
		e.invalidateFindings()
	}
}

// Run tests the lists and queries them for queued sources until ctx is done. Its workers pass the result for each
// source to onFinding, which may be nil if no source is ever queued.
func (e *Engine) Run(ctx context.Context, onFinding func(Finding)) error {
	var all sync.WaitGroup
	for range e.opts.Workers {
		all.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case <-e.queue.ready:
					e.processSource(ctx, e.pop(), onFinding)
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
				e.enqueueBatch(list)
			}
		}
	})
	all.Go(func() {
		for {
			for _, z := range *e.zones.Load() {
				for fam := range z.families {
					if z.isHealthCheckDue(fam, e.opts.Now()) {
						all.Go(func() {
							ctx, cancel := context.WithTimeout(ctx, healthCheckTimeout)
							defer cancel()
							z.runHealthCheck(ctx, fam)
						})
					}
				}
			}
			select {
			case <-ctx.Done():
				return
			case <-task.NextTick(10 * time.Second):
			case <-e.listsChanged:
			}
		}
	})
	all.Wait()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stopped = true
	return nil
}

var cgnat = netip.MustParsePrefix("100.64.0.0/10")

// isQueryable reports whether a is an address that a DNSBL can list.
func (e *Engine) isQueryable(a netip.Addr) bool {
	if !a.IsValid() || !a.IsGlobalUnicast() || a.Is4() && a.As4()[0] == 0 {
		return false
	}
	return e.opts.QueryPrivate || !a.IsPrivate() && !cgnat.Contains(a)
}

// enqueueLocked queues a source unless it is already queued or has a valid cached finding. It never blocks. It returns
// nil if the source was not queued.
func (e *Engine) enqueueLocked(a netip.Addr, now time.Time) *cachedSource {
	k := netkey.Of(a)
	s := e.sources.get(k)
	if s != nil {
		outdated := s.epoch != e.findingEpoch && s.finding != nil && s.finding.Listed()
		if s.pending || !outdated && s.isFresh(now) {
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

// isFresh reports whether the cached result has not expired. Setting the clock back does not extend its lifetime.
func (s *cachedSource) isFresh(now time.Time) bool {
	left := s.expiresAt - now.Unix()
	return left > 0 && left <= int64(maxTTL/time.Second)
}

// pushLocked queues a source. If the queue is full, the oldest source is evicted and may be queued again later.
func (e *Engine) pushLocked(a netip.Addr) {
	e.queuedCount++
	if evicted := e.queue.push(a); evicted.IsValid() {
		e.queuedCount--
		e.droppedCount++
		if s := e.sources.get(netkey.Of(evicted)); s != nil {
			s.pending = false
		}
	}
}

func (e *Engine) pop() netip.Addr {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.queue.pop()
}

// ConfirmReject records n log lines in which the MTA rejected a source because of a DNSBL. It reports whether the
// engine's own DNSBL queries have confirmed that the source is listed. If the source has not been queried yet,
// ConfirmReject queues it, and the number of lines is later reported in Finding.PendingRejects.
func (e *Engine) ConfirmReject(a netip.Addr, n int) (confirmed bool) {
	a = a.Unmap().WithZone("")
	if !e.isQueryable(a) {
		return false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	now := e.opts.Now()
	s := e.sources.get(netkey.Of(a))
	if s != nil && !s.pending && e.hasValidFindingLocked(s, now) {
		return s.finding.Listed()
	}
	if s == nil || !s.pending {
		s = e.enqueueLocked(a, now)
	}
	if s != nil {
		s.pendingRejects = uint16(min(int(s.pendingRejects)+n, maxPendingRejects))
	}
	return false
}

func (e *Engine) hasValidFindingLocked(s *cachedSource, now time.Time) bool {
	return s.finding != nil && s.epoch == e.findingEpoch && s.isFresh(now)
}

// CachedFinding returns the cached finding for a source, if it is still valid.
func (e *Engine) CachedFinding(a netip.Addr) (Finding, bool) {
	a = a.Unmap().WithZone("")
	e.mu.Lock()
	defer e.mu.Unlock()
	if !a.IsValid() {
		return Finding{}, false
	}
	if s := e.sources.get(netkey.Of(a)); s != nil && e.hasValidFindingLocked(s, e.opts.Now()) {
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
	f := Finding{TTL: suspendedTTL}
	skip := e.opts.Skip(a)
	if !skip {
		f = e.queryAll(ctx, a)
	}
	if ctx.Err() != nil {
		return
	}
	defer e.countDone() // runs after onFinding, so that a source counts as done only once its finding was handled
	e.mu.Lock()
	s := e.sources.get(netkey.Of(a))
	if s == nil { // evicted from the cache during the queries
		s = e.sources.add(netkey.Of(a))
	}
	s.pending, s.expiresAt, s.epoch, s.finding = false, e.opts.Now().Add(f.TTL).Unix(), epoch, nil
	f.PendingRejects = int(s.pendingRejects)
	s.pendingRejects = 0
	if !skip {
		cached := f
		cached.PendingRejects = 0
		cached.FailedLists = nil
		s.finding = &cached
	}
	stale := e.findingEpoch != epoch
	e.mu.Unlock()
	if skip || stale && f.Listed() {
		// The source is skipped, or a list that lists it may have been suspended during the queries. In the second
		// case, the source is queried again when it next appears in the log.
		return
	}
	onFinding(f)
}

func (e *Engine) countDone() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.doneCount++
}

// queryAll queries all lists and reverse DNS for one source.
func (e *Engine) queryAll(ctx context.Context, a netip.Addr) Finding {
	ctx, cancel := context.WithTimeout(ctx, e.opts.Timeout)
	defer cancel()
	zones := *e.zones.Load()
	outs := make([]queryResult, len(zones))
	var all sync.WaitGroup
	for i, z := range zones {
		all.Go(func() { outs[i] = z.lookupSource(ctx, a) })
	}
	names := e.lookupReverse(ctx, a)
	all.Wait()

	f := Finding{Source: a, TTL: maxTTL, RDNS: names.State, Names: names.Verified}
	if names.State == resolve.StateTemporary {
		f.TTL = rdnsFailedTTL
	}
	against := 0
	listings := make([]*Listing, len(outs))
	for i, o := range outs {
		z := zones[i]
		switch {
		case o.err != nil:
			f.FailedLists = append(f.FailedLists, z.Name+": "+o.err.Redacted())
			f.TTL = min(f.TTL, queryFailedTTL)
		case o.reason != "":
			f.FailedLists = append(f.FailedLists, z.Name+": "+o.reason)
			if o.suspended {
				f.TTL = min(f.TTL, suspendedTTL)
			} else {
				f.TTL = min(f.TTL, queryFailedTTL)
			}
		default:
			f.TTL = min(f.TTL, o.ttl)
		}
		if len(o.codes) == 0 {
			continue
		}
		l := Listing{Zone: z.Name, Codes: o.codes}
		l.Points, l.Description = z.Points(o.codes)
		if l.Points > 0 {
			against++
		}
		listings[i] = &l
	}
	known := e.opts.HasAcceptedMail(a)
	for i, o := range outs {
		if o.err != nil || o.reason != "" {
			continue
		}
		z := zones[i]
		l := listings[i]
		m := breakerSample{knownSender: known}
		if l != nil {
			m.listed = l.Points > 0
			m.allowlisted = l.Points < 0
			m.listedByOther = against > 1
		}
		z.countAnswer(m.listed, m.allowlisted)
		if reason, hint := z.recordSample(m); reason != "" {
			z.suspend(-1, reason, hint, breakerSuspendDuration)
			f.FailedLists = append(f.FailedLists, z.Name+": "+reason)
			continue
		}
		if l == nil {
			continue
		}
		f.Listings = append(f.Listings, *l)
		f.TotalPoints += l.Points
	}
	f.TTL = max(minTTL, min(f.TTL, maxTTL))
	return f
}

// A source may control its own reverse DNS zone, and an unresponsive zone must not delay the DNSBL queries. Reverse
// lookups are therefore limited in number and time. If too many are already running, the source's name stays unknown,
// which does not affect its score.
const (
	maxRDNSLookups = 16
	rdnsTimeout    = 2 * time.Second
)

// lookupReverse returns the forward-confirmed reverse DNS names of a source.
func (e *Engine) lookupReverse(ctx context.Context, a netip.Addr) resolve.Names {
	select {
	case e.rdnsSlots <- struct{}{}:
		defer func() { <-e.rdnsSlots }()
	default:
		return resolve.Names{State: resolve.StateTemporary, Err: resolve.ErrBusy}
	}
	ctx, cancel := context.WithTimeout(ctx, rdnsTimeout)
	defer cancel()
	return e.opts.Resolver.FCrDNS(ctx, a)
}

// lookupSource queries one list for a source and suspends the list if it keeps failing or returns an error code.
func (z *zone) lookupSource(ctx context.Context, a netip.Addr) queryResult {
	fam := familyIndex(a)
	if !z.waitUntilUsable(ctx, fam) {
		z.mu.Lock()
		defer z.mu.Unlock()
		z.skippedCount++
		f := &z.families[fam]
		switch f.state {
		case Unsupported:
			return queryResult{unlisted: true, ttl: maxTTL, unsupported: true}
		case Suspended:
			return queryResult{reason: "suspended: " + f.reason, suspended: true}
		}
		return queryResult{reason: "not tested yet"}
	}
	o := z.query(ctx, a, false)
	switch {
	case o.err != nil:
		if errors.Is(o.err, errOverBudget) || errors.Is(o.err, resolve.ErrBusy) || errors.Is(ctx.Err(), context.Canceled) {
			return o // the query failed on this host's side, so it is not counted as an error of the list
		}
		z.mu.Lock()
		z.errorCount++
		z.consecutiveErrors++
		bad := z.consecutiveErrors >= maxConsecutiveErrors
		z.mu.Unlock()
		if bad {
			z.suspend(-1, fmt.Sprintf("%d consecutive queries failed, most recently with: %s", maxConsecutiveErrors, o.err.Redacted()), z.LookupErrorHint(o.err), 0)
		}
		return o
	case o.reason != "":
		z.mu.Lock()
		z.errorCount++
		z.mu.Unlock()
		z.suspend(-1, o.reason, o.hint, 0)
		return o
	}
	z.mu.Lock()
	z.consecutiveErrors = 0
	z.mu.Unlock()
	if p, _ := z.Points(o.codes); (p != 0 || z.IsPolicyListing(o.codes)) && !z.isTrustworthy(ctx, fam) {
		return queryResult{reason: "the list failed a health check, so its reply is ignored"}
	}
	return o
}

// ListNumbers returns the numbers of the lists that penalize the source.
func (f *Finding) ListNumbers() (list []uint16) {
	for i := range f.Listings {
		if l := &f.Listings[i]; l.Points > 0 {
			list = append(list, dnsbl.ListNumber(l.Zone))
		}
	}
	return list
}

// ListByNumber returns the name and the delisting URL of the engine's list with number n. Both results are empty if the
// engine has no such list.
func (e *Engine) ListByNumber(n uint16) (name, page string) {
	if e == nil {
		return "", ""
	}
	for _, z := range *e.zones.Load() {
		if dnsbl.ListNumber(z.Zone) == n {
			return z.Name, z.DelistURL
		}
	}
	return "", ""
}
