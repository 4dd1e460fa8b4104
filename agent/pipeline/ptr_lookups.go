package pipeline

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
)

const (
	ptrLookupTimeout  = time.Second
	MaxPendingLookups = 256    // verdicts that can wait for a PTR lookup; further ones are decided at once
	maxRetrySources   = 10_000 // maximum number of blocked sources whose PTR lookup awaits a retry
	retryPollInterval = 2 * time.Second
	maxRetriesPerTick = 16
	maxRecheckLookups = 64 // concurrent lookups of LookUp
)

// retryDelays holds the delay before each retry of a failed PTR lookup.
var retryDelays = [...]time.Duration{10 * time.Second, time.Minute, 10 * time.Minute, time.Hour, 6 * time.Hour}

// PTRLookups looks up the names of clients that are about to be blocked, because an allowlist entry such as
// domain:example.org may exempt them. The engine defers its verdict until it receives an engine.PTRResult. That is
// rarely necessary, because DNSLists has usually looked up the names when the client first appeared. The engine also
// asks whether a client that exceeds its allowance has a verified name, and whether another sender has one.
//
// If a lookup fails, the client is blocked and the lookup is retried later. The retry needs a timer, because a blocked
// client produces no more log lines.
type PTRLookups struct {
	lists    *DNSLists
	opts     *DNSListsOptions
	requests chan engine.PTRQuery
	pending  atomic.Int32 // queries that are queued or running

	mu      sync.Mutex
	retries map[netip.Addr]retryState // blocked clients whose lookup must be retried
	listed  []netip.Addr              // the latest clients of LookUpListed, oldest first
}

type retryState struct {
	nextAttempt time.Time
	attempts    int
	isListed    bool // whether the lookup is for a feed or an import; such lookups yield to the others
}

// NewPTRLookups returns a PTRLookups that uses the resolver and the cached results of lists.
func NewPTRLookups(lists *DNSLists) *PTRLookups {
	return &PTRLookups{
		lists:    lists,
		opts:     &lists.opts,
		requests: make(chan engine.PTRQuery, MaxPendingLookups),
		retries:  map[netip.Addr]retryState{},
	}
}

// start queues a query. It returns false if the verdict must not wait, because the names are already known or cannot be
// looked up now. The state is then the result.
func (q *PTRLookups) start(query engine.PTRQuery) (state resolve.State, isStarted bool) {
	// All addresses of an IPv6 /64 share one cache entry, whose names belong to the address seen first.
	finding, _ := q.lists.recentFinding(query.Client)
	if finding.Source == query.Client && !query.IsForAllowance() {
		switch finding.RDNS {
		case resolve.StateVerified, resolve.StateNone, resolve.StateMismatch:
			q.lists.learnNames(&finding) // the allowlist may not have received this result yet
			return finding.RDNS, false
		}
	}

	pending := q.pending.Add(1)
	if pending > MaxPendingLookups || q.opts.Resolver.Unreachable() {
		q.pending.Add(-1)
		q.Retry(query.Client)
		return resolve.StateTemporary, false
	}
	q.requests <- query // never blocks: the channel has room for MaxPendingLookups queries
	return resolve.StateUnknown, true
}

// Run performs the lookups and submits their results until ctx is done.
func (q *PTRLookups) Run(ctx context.Context, submit func(engine.Input)) {
	var all sync.WaitGroup
	defer all.Wait()

	// A worker is started only if none is idle, and then stays. A goroutine for each query would be costly, because
	// the engine needs a large stack.
	idleWorkers := make(chan engine.PTRQuery)
	work := func(query engine.PTRQuery) { q.resolve(ctx, query, submit) }

	retry := task.NextTick(retryPollInterval)
	for {
		select {
		case query := <-q.requests:
			select {
			case idleWorkers <- query:
			default:
				all.Go(func() {
					work(query)
					task.Consume(ctx, idleWorkers, work)
				})
			}
		case <-retry:
			retry = task.NextTick(retryPollInterval)
			for _, a := range q.claimDueRetries(time.Now()) {
				all.Go(func() { q.retryLookup(ctx, a) })
			}
		case <-ctx.Done():
			for range len(q.requests) { // decide the remaining verdicts without waiting
				q.resolve(ctx, <-q.requests, submit)
			}
			return
		}
	}
}

// resolve looks up the names of a client, passes them to the allowlist, and lets the engine decide the verdict.
func (q *PTRLookups) resolve(ctx context.Context, query engine.PTRQuery, submit func(engine.Input)) {
	defer q.pending.Add(-1)
	if query.IsForAllowance() { // an answer from before or during an outage of DNS must not lead to a firewall
		limited, cancel := context.WithTimeout(ctx, 2*ptrLookupTimeout)
		q.opts.Resolver.RefreshPTR(limited, query.Client)
		cancel()
	}

	ctx, cancel := context.WithTimeout(ctx, ptrLookupTimeout)
	defer cancel()

	names := q.opts.Resolver.FCrDNS(ctx, query.Client)
	q.opts.Allowlist.ObserveNames(query.Client, &names)
	if names.State == resolve.StateTemporary {
		q.Retry(query.Client)
	}
	submit(engine.PTRResult{PTRQuery: query, State: names.State})
}

// Retry schedules another lookup for a blocked client whose first one failed.
func (q *PTRLookups) Retry(a netip.Addr) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.scheduleRetryLocked(a, 0, time.Now())
}

// scheduleRetryLocked schedules another PTR lookup for a source, unless its retries are used up or the queue is full.
func (q *PTRLookups) scheduleRetryLocked(a netip.Addr, attempts int, now time.Time) {
	if attempts >= len(retryDelays) || !q.hasRoomLocked(a) {
		delete(q.retries, a)
		return
	}

	isListed := attempts > 0 && q.retries[a].isListed // Retry starts again with 0, for an automatic block
	q.retries[a] = retryState{nextAttempt: now.Add(retryDelays[attempts]), attempts: attempts, isListed: isListed}
}

// hasRoomLocked reports whether a source is in the retry queue or can be added to it.
func (q *PTRLookups) hasRoomLocked(a netip.Addr) bool {
	_, isQueued := q.retries[a]
	return isQueued || len(q.retries) < maxRetrySources
}

// claimDueRetries returns up to maxRetriesPerTick sources whose PTR lookup is due to be retried, and postpones their
// next retry. It forgets those that are no longer blocked.
func (q *PTRLookups) claimDueRetries(now time.Time) (list []netip.Addr) {
	q.mu.Lock()
	defer q.mu.Unlock()

	var dueListed []netip.Addr
	for a, retry := range q.retries {
		if len(list) == maxRetriesPerTick {
			break
		}
		if retry.isListed && len(dueListed) == maxRetriesPerTick {
			continue
		}

		// A wait that exceeds the longest delay means that the clock was set back.
		wait := retry.nextAttempt.Sub(now)
		if wait > 0 && wait <= retryDelays[len(retryDelays)-1] {
			continue
		}

		if !q.opts.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now).Drop {
			delete(q.retries, a)
			continue
		}

		if retry.isListed {
			dueListed = append(dueListed, a)
		} else {
			list = append(list, a)
		}
	}
	list = append(list, dueListed[:min(len(dueListed), maxRetriesPerTick-len(list))]...)

	// Postponing the retry prevents a second lookup while this one runs.
	for _, a := range list {
		retry := q.retries[a]
		retry.nextAttempt = now.Add(time.Minute)
		q.retries[a] = retry
	}
	return list
}

// retryLookup repeats the lookup for a blocked client. If an allowlist entry matches a name, it overrides the block.
func (q *PTRLookups) retryLookup(ctx context.Context, a netip.Addr) {
	lookupCtx, cancel := context.WithTimeout(ctx, 2*ptrLookupTimeout)
	names := q.opts.Resolver.FCrDNS(lookupCtx, a)
	cancel()

	rule, isNew := q.opts.Allowlist.ObserveNames(a, &names)
	now := time.Now()
	decision := q.opts.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now)

	q.mu.Lock()
	defer q.mu.Unlock()
	if names.State == resolve.StateTemporary {
		q.scheduleRetryLocked(a, q.retries[a].attempts+1, now)
		return
	}
	delete(q.retries, a)
	if isNew && decision.Rule == block.RuleBlock {
		q.opts.Log.Info("blocked client is now allowlisted after a late PTR lookup", "client", a, "by", rule)
	}
}

// maxRecheckedBlocks is the number of blocked sources, newest first, whose PTR names are looked up when an operator
// adds a domain to the allowlist. As many clients of LookUpListed are looked up too.
const maxRecheckedBlocks = 1000

// LookUpBlocked looks up the names of blocked sources, because an operator may have allowlisted a domain in order to
// unblock one of them. It leaves the lookups that have not finished when ctx is done to Run.
func (q *PTRLookups) LookUpBlocked(ctx context.Context, now time.Time) {
	q.LookUp(ctx, q.scheduleBlocked(now))
}

// LookUpLater schedules a lookup for the client of an imported block, if the allowlist has domains. It leaves half of
// the queue to automatic blocks.
func (q *PTRLookups) LookUpLater(a netip.Addr) {
	q.mu.Lock()
	hasRoom := len(q.retries) < maxRetrySources/2
	q.mu.Unlock()

	if hasRoom && q.opts.Allowlist.NeedsReverseDNS() {
		q.Retry(a)
	}
}

// LookUpListed schedules a lookup for a client whose connection attempt a feed or an imported block has rejected, if
// the allowlist has domains. It leaves half of the queue to automatic blocks.
//
// The kernel then does not report that client for minutes, so it is remembered for LookUpBlocked.
func (q *PTRLookups) LookUpListed(a netip.Addr) {
	hasDomains := q.opts.Allowlist.NeedsReverseDNS()

	q.mu.Lock()
	defer q.mu.Unlock()

	if i := slices.Index(q.listed, a); i >= 0 {
		q.listed = slices.Delete(q.listed, i, i+1)
	} else if len(q.listed) == maxRecheckedBlocks {
		q.listed = q.listed[1:]
	}
	q.listed = append(q.listed, a)

	// A client that keeps connecting must not postpone its own lookup.
	_, isQueued := q.retries[a]
	if hasDomains && !isQueued && len(q.retries) < maxRetrySources/2 {
		q.retries[a] = retryState{nextAttempt: time.Now(), isListed: true}
	}
}

// LookUp passes the names of clients to the allowlist, if it has domains. It stops when ctx is done.
func (q *PTRLookups) LookUp(ctx context.Context, clients []netip.Addr) {
	if !q.opts.Allowlist.NeedsReverseDNS() {
		return
	}

	var lookups sync.WaitGroup
	defer lookups.Wait()

	slots := make(chan struct{}, maxRecheckLookups)
	for _, a := range clients {
		slots <- struct{}{}
		if ctx.Err() != nil {
			return
		}
		lookups.Go(func() {
			q.retryLookup(ctx, a)
			<-slots
		})
	}
}

// scheduleBlocked schedules PTR lookups for the newest blocked sources and the latest clients of LookUpListed, and
// returns these.
func (q *PTRLookups) scheduleBlocked(now time.Time) (sources []netip.Addr) {
	if !q.opts.Allowlist.NeedsReverseDNS() {
		return nil
	}
	blocks, _ := q.opts.Table.List(block.Query{Limit: maxRecheckedBlocks}, now)

	q.mu.Lock()
	defer q.mu.Unlock()
	for _, b := range blocks {
		a := b.Prefix.Addr()
		if b.Prefix.IsSingleIP() && (b.Automatic() || b.IsImported()) && q.hasRoomLocked(a) {
			q.retries[a] = retryState{nextAttempt: now}
			sources = append(sources, a)
		}
	}

	for _, a := range slices.Backward(q.listed) {
		if q.hasRoomLocked(a) && !slices.Contains(sources, a) {
			q.retries[a] = retryState{nextAttempt: now, isListed: true}
			sources = append(sources, a)
		}
	}
	return sources
}
