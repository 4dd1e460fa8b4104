package pipeline

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// This file delays verdicts (proposed blocks) until the PTR names of their source are known, because the source may
// match a domain on the allowlist. The names are looked up when a source first appears, so a verdict rarely has to
// wait, and log processing continues meanwhile. If the lookup times out, the source is blocked and the lookup is
// retried later. The retry needs a timer, because a blocked source produces no more log lines.

const (
	ptrLookupTimeout   = time.Second
	MaxPendingVerdicts = 256    // proposed blocks that can await a PTR lookup; further ones are decided at once
	maxRetrySources    = 10_000 // maximum number of blocked sources whose PTR lookup awaits a retry
	retryPollInterval  = 2 * time.Second
	maxRetriesPerTick  = 16
)

// retryDelays holds the delay before each retry of a failed PTR lookup.
var retryDelays = [...]time.Duration{10 * time.Second, time.Minute, 10 * time.Minute, time.Hour, 6 * time.Hour}

// A PendingVerdict is a proposed block that waits for a PTR lookup of its source. It is persisted, because the log
// lines that led to it will not be read again.
type PendingVerdict struct {
	Verdict score.Verdict `json:"verdict"`
	Source  netip.Addr    `json:"source"`
}

// A ptrLookupQueue holds the verdicts (proposed blocks) that wait for a PTR lookup, and the blocked sources whose
// lookup must be retried. Pipeline.mu guards the verdicts, dirty and retries fields, because a verdict must be removed
// in the same state file transaction that stores its block.
type ptrLookupQueue struct {
	pipeline     *Pipeline
	dnsAllowlist *allowlist.DNSEntries
	resolver     *resolve.Resolver // if nil, no PTR lookups are made before blocking
	log          *slog.Logger
	requests     chan PendingVerdict

	verdicts map[netip.Prefix]PendingVerdict // waiting verdicts, by the prefix to block
	dirty    bool                            // the verdicts map has unsaved changes
	retries  map[netip.Addr]retryState       // blocked sources whose PTR lookup must be retried
}

func newPTRLookupQueue(p *Pipeline) *ptrLookupQueue {
	q := &ptrLookupQueue{
		pipeline: p, dnsAllowlist: p.opts.DNSAllowlist, resolver: p.opts.Resolver, log: p.opts.Log,
		requests: make(chan PendingVerdict, MaxPendingVerdicts), verdicts: map[netip.Prefix]PendingVerdict{}, retries: map[netip.Addr]retryState{},
	}
	p.opts.State.Register(PendingVerdictsKey, q.saveLocked)
	return q
}

type retryState struct {
	nextAttempt time.Time
	attempts    int
}

const PendingVerdictsKey = "held"

// learnNames passes the PTR names from a lookup to the DNS-based allowlist.
func (q *ptrLookupQueue) learnNames(f *dnslist.Finding) {
	if rule, isNew := q.dnsAllowlist.ObservePTRNames(f.Source, &resolve.Names{State: f.RDNS, Verified: f.Names}); isNew {
		q.log.Debug("client matches an allowlisted domain", "client", f.Source, "rule", rule)
	}
}

// enqueueLocked queues a proposed block for a PTR lookup if the allowlist needs the names of its source and they are
// not yet known. It reports whether the block must wait; resolveVerdict decides on it after the lookup.
func (q *ptrLookupQueue) enqueueLocked(v *score.Verdict, source netip.Addr) bool {
	if !q.dnsAllowlist.NeedsReverseDNS() || q.resolver == nil {
		return false
	}
	if _, ok := q.dnsAllowlist.MatchingEntry(source); ok {
		return false
	}
	// All addresses of an IPv6 /64 are one source, but the cached PTR names belong to the address seen first, so
	// compare the address too.
	if f, ok := q.pipeline.opts.DNSLists.recentFinding(source); ok && f.Source == source {
		switch f.RDNS {
		case resolve.StateVerified, resolve.StateNone, resolve.StateMismatch:
			q.learnNames(&f) // the allowlist may not have received this result yet
			return false
		}
	}
	if _, waits := q.verdicts[v.Prefix]; waits {
		return true
	}
	h := PendingVerdict{*v, source}
	if len(q.verdicts) < MaxPendingVerdicts && !q.resolver.Unreachable() {
		select {
		case q.requests <- h:
			q.verdicts[v.Prefix], q.dirty = h, true
			return true
		default:
		}
	}
	q.scheduleRetryLocked(source, 0, time.Now())
	return false
}

// saveLocked encodes for the state file the proposed blocks that wait for a PTR lookup. It returns false if they have
// not changed.
func (q *ptrLookupQueue) saveLocked() ([]byte, bool) {
	if !q.dirty {
		return nil, false
	}
	q.dirty = false
	list := make([]PendingVerdict, 0, len(q.verdicts))
	for _, h := range q.verdicts {
		list = append(list, h)
	}
	b, err := json.Marshal(list)
	if err != nil {
		return nil, false
	}
	return b, true
}

// resume evaluates the proposed blocks that were waiting for a PTR lookup when the previous agent process was killed.
func (q *ptrLookupQueue) resume() {
	var list []PendingVerdict
	saved := q.pipeline.opts.State.TakePersistedValue(PendingVerdictsKey)
	if len(saved) > 0 {
		if err := json.Unmarshal(saved, &list); err != nil {
			q.log.Warn("cannot restore the blocks that were waiting for a PTR lookup; their clients are still being scored", "error", err)
		}
	}
	now := time.Now()
	q.pipeline.mu.Lock()
	defer q.pipeline.mu.Unlock()
	for i := range list[:min(len(list), MaxPendingVerdicts)] {
		h := &list[i]
		if h.Source.IsValid() && h.Verdict.Prefix.IsValid() && h.Verdict.Source.IsValid() && h.Verdict.Cause != block.Manual && h.Verdict.Until.After(now) {
			q.pipeline.EvaluateLocked(&h.Verdict, h.Source, now)
		}
	}
	q.dirty = len(saved) > 0
}

// run performs the PTR lookups for waiting verdicts, and retries failed lookups for blocked sources, until ctx is done.
func (q *ptrLookupQueue) run(ctx context.Context) {
	var all sync.WaitGroup
	retry := task.NextTick(retryPollInterval)
	for {
		select {
		case h := <-q.requests:
			all.Go(func() { q.resolveVerdict(ctx, h) })
			continue
		case <-retry:
			retry = task.NextTick(retryPollInterval)
			for _, a := range q.dueRetries(time.Now()) {
				all.Go(func() { q.retryLookup(ctx, a) })
			}
			continue
		case <-ctx.Done():
		}
		break
	}
	all.Wait()
	for { // on shutdown, decide the remaining verdicts without waiting
		select {
		case h := <-q.requests:
			q.resolveVerdict(ctx, h)
		default:
			return
		}
	}
}

// resolveVerdict looks up the PTR names of a source with a short timeout, and then runs the remaining policy checks on
// its proposed block.
func (q *ptrLookupQueue) resolveVerdict(ctx context.Context, h PendingVerdict) {
	lookupCtx, cancel := context.WithTimeout(ctx, ptrLookupTimeout)
	names := q.resolver.FCrDNS(lookupCtx, h.Source)
	cancel()
	q.dnsAllowlist.ObservePTRNames(h.Source, &names)
	now := time.Now()
	q.pipeline.mu.Lock()
	defer q.pipeline.mu.Unlock()
	delete(q.verdicts, h.Verdict.Prefix)
	q.dirty = true
	c := policy.Case{Verdict: &h.Verdict, Source: h.Source, Now: now}
	q.pipeline.recordOutcomeLocked(&c, q.pipeline.policy.Resume(&c, policy.GateReverseDNS))
	if names.State == resolve.StateTemporary {
		q.scheduleRetryLocked(h.Source, 0, now)
	}
}

// scheduleRetryLocked schedules another PTR lookup for a source, unless its retries are used up or the queue is full.
func (q *ptrLookupQueue) scheduleRetryLocked(a netip.Addr, tries int, now time.Time) {
	if _, known := q.retries[a]; tries >= len(retryDelays) || !known && len(q.retries) >= maxRetrySources {
		delete(q.retries, a)
		return
	}
	q.retries[a] = retryState{now.Add(retryDelays[tries]), tries}
}

// dueRetries returns up to maxRetriesPerTick sources whose PTR lookup is due to be retried.
func (q *ptrLookupQueue) dueRetries(now time.Time) (list []netip.Addr) {
	q.pipeline.mu.Lock()
	defer q.pipeline.mu.Unlock()
	for a, u := range q.retries {
		if len(list) == maxRetriesPerTick {
			break
		}
		if now.Before(u.nextAttempt) && u.nextAttempt.Sub(now) <= retryDelays[len(retryDelays)-1] {
			continue
		}
		if !q.pipeline.opts.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now).Drop {
			delete(q.retries, a)
			continue
		}
		list = append(list, a)
		q.retries[a] = retryState{now.Add(time.Minute), u.attempts} // prevents a second lookup while this one runs
	}
	return list
}

func (q *ptrLookupQueue) retryLookup(ctx context.Context, a netip.Addr) {
	lookupCtx, cancel := context.WithTimeout(ctx, 2*ptrLookupTimeout)
	names := q.resolver.FCrDNS(lookupCtx, a)
	cancel()
	rule, isNew := q.dnsAllowlist.ObservePTRNames(a, &names)
	now := time.Now()
	was := q.pipeline.opts.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now)
	q.pipeline.mu.Lock()
	defer q.pipeline.mu.Unlock()
	if names.State == resolve.StateTemporary {
		q.scheduleRetryLocked(a, q.retries[a].attempts+1, now)
		return
	}
	delete(q.retries, a)
	if isNew && was.Rule == block.RuleBlock {
		q.log.Info("blocked client is now allowlisted after a late PTR lookup", "client", a, "by", rule)
	}
}

// maxRecheckedBlocks is the number of blocked sources, newest first, whose PTR names are looked up when an operator
// adds a domain to the allowlist. That many lookups take two minutes.
const maxRecheckedBlocks = 1000

// lookUpBlocked schedules PTR lookups for blocked sources, because an operator may have allowlisted a domain in order
// to unblock one of them.
func (q *ptrLookupQueue) lookUpBlocked(now time.Time) {
	if !q.dnsAllowlist.NeedsReverseDNS() {
		return
	}
	blocks, _ := q.pipeline.opts.Table.List(block.Query{Limit: maxRecheckedBlocks}, now)
	q.pipeline.mu.Lock()
	defer q.pipeline.mu.Unlock()
	for i := range blocks {
		a := blocks[i].Prefix.Addr()
		if _, known := q.retries[a]; blocks[i].Prefix.IsSingleIP() && blocks[i].Automatic() && (known || len(q.retries) < maxRetrySources) {
			q.retries[a] = retryState{nextAttempt: now}
		}
	}
}

// RunLookups performs the reverse DNS lookups for sources that are about to be blocked or are already blocked, until
// ctx is done.
func (p *Pipeline) RunLookups(ctx context.Context) { p.ptrLookups.run(ctx) }

// LookUpBlockedPTRs schedules reverse DNS lookups for the newest blocks, after a domain was added to the allowlist.
func (p *Pipeline) LookUpBlockedPTRs(now time.Time) { p.ptrLookups.lookUpBlocked(now) }

// RetryPTRLookup schedules another reverse DNS lookup for a blocked source whose first one failed.
func (p *Pipeline) RetryPTRLookup(a netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ptrLookups.scheduleRetryLocked(a, 0, time.Now())
}
