package feeds

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
	"github.com/mxshield/mxshield/agent/listfile"
)

// This file implements a CrowdSec bouncer. CrowdSec's local API (LAPI) first returns all decisions, and then only those
// added or deleted since the previous request. It tracks the time of that request per API key. Updates are therefore
// missed if another client uses the same key or a response is lost. A periodic full sync repairs both cases.
const (
	pollInterval        = 10 * time.Second // the default of CrowdSec's own firewall bouncer
	pollRetryInterval   = 30 * time.Second // delay after a failure; doubles up to maxPollInterval
	maxPollInterval     = 5 * time.Minute
	fullSyncInterval    = time.Hour
	partialSyncTimeout  = 3 * time.Minute // how long a suspiciously small full sync is distrusted
	minMissingDecisions = 10              // a full sync is suspicious if it lacks this many and 10% of all
	expiryGracePeriod   = time.Minute     // delay before an expired decision is dropped locally
)

// decision is an active CrowdSec ban.
type decision struct {
	origin        string // origin label for the usage metrics
	expiresAt     time.Time
	reportedDrops uint64 // dropped packets already reported in the usage metrics
}

// decisionSet is the local copy of CrowdSec's active bans.
type decisionSet struct {
	decisions map[netip.Prefix]decision
	synced    bool // a full sync has completed; until then the active list may be stale
	changed   bool
}

// apply merges a LAPI response into the set. If full is true, the response replaces the set.
func (ds *decisionSet) apply(s *decisionStream, full bool, now time.Time) {
	old := ds.decisions
	if full || ds.decisions == nil {
		ds.decisions = make(map[netip.Prefix]decision, len(s.bans))
	}
	if !full { // deletions come first, because the same address may have a new ban
		for _, p := range s.deleted {
			ds.remove(p)
		}
	}
	for _, b := range s.bans {
		was, found := old[b.prefix]
		ds.changed = ds.changed || !found
		until := now.Add(b.duration)
		if twice := ds.decisions[b.prefix]; twice.expiresAt.After(until) {
			until = twice.expiresAt
		}
		ds.decisions[b.prefix] = decision{origin: b.origin, expiresAt: until, reportedDrops: was.reportedDrops}
	}
	if full {
		ds.changed = ds.changed || !ds.synced || len(old) != len(ds.decisions)
		ds.synced = true
	}
	for p, d := range ds.decisions {
		if now.Sub(d.expiresAt) > expiryGracePeriod {
			ds.remove(p)
		}
	}
}

func (ds *decisionSet) remove(p netip.Prefix) {
	if _, found := ds.decisions[p]; found {
		delete(ds.decisions, p)
		ds.changed = true
	}
}

func (ds *decisionSet) prefixes() *block.Prefixes {
	list := new(block.Prefixes)
	for p := range ds.decisions {
		_ = list.Add(p) // cannot fail: lapiDecision.prefix filters out wide prefixes
	}
	return list
}

// prefix returns the banned address or network. ok is false if the decision is not a ban or cannot apply to an SMTP
// client.
func (d *lapiDecision) prefix() (p netip.Prefix, ok bool) {
	if d.Type != "ban" {
		return p, false
	}
	var err error
	switch strings.ToLower(d.Scope) {
	case "ip":
		p, err = block.ParsePrefix(d.Value)
	case "range":
		if p, err = netip.ParsePrefix(d.Value); err == nil {
			p, err = block.ParsePrefix(p.Masked().String())
		}
	default: // other scopes, such as country, AS or user name
		return p, false
	}
	return p, err == nil && !listfile.IsUnroutable(p) && new(block.Prefixes).Add(p) == nil
}

// originLabel returns the origin in the format of CrowdSec's other bouncers, which includes the name of a subscribed
// list.
func (d *lapiDecision) originLabel() string {
	if d.Origin == "lists" {
		return "lists:" + d.Scenario
	}
	return d.Origin
}

// pollCrowdSec polls the LAPI until ctx is canceled.
func (w *feedWorker) pollCrowdSec(ctx context.Context) {
	f := newCrowdSecPoller(w, time.Now())
	for {
		wait := f.poll(ctx, time.Now())
		if !sleep(ctx, wait) {
			return
		}
	}
}

// crowdSecPoller holds the state of a CrowdSec feed between polls.
type crowdSecPoller struct {
	*feedWorker
	state        decisionSet
	lapi         *lapiClient
	failures     int       // consecutive failed polls
	lastFullSync time.Time // time of the last full sync; zero forces a new one
	partialSince time.Time // when full syncs began to lack many decisions; zero if they do not
	usage        usageReporter
}

func newCrowdSecPoller(w *feedWorker, now time.Time) *crowdSecPoller {
	return &crowdSecPoller{feedWorker: w, usage: usageReporter{startedAt: now, lastSent: now}}
}

// poll fetches and applies the decisions made since the last call. It returns the delay until the next poll.
func (p *crowdSecPoller) poll(ctx context.Context, now time.Time) (wait time.Duration) {
	start := time.Now()
	if now.Sub(p.lastFullSync).Abs() >= fullSyncInterval {
		p.lastFullSync = time.Time{}
	}
	s, err := p.fetchDecisions(ctx)
	if ctx.Err() != nil {
		return 0
	}
	if err != nil {
		p.state.apply(new(decisionStream), false, now) // drops the decisions that have expired
		p.applyDecisions(&p.state, err, now)
		p.lastFullSync = time.Time{}
		var later *fetch.RetryAfterError
		if errors.As(err, &later) {
			return time.Until(later.Until)
		}
		p.failures++
		return min(pollRetryInterval<<min(p.failures-1, 8), maxPollInterval)
	}
	p.failures = 0
	if p.lastFullSync.IsZero() {
		if missing := p.countMissing(s, now); missing > 0 {
			if p.state.decisions != nil { // nil after a restart, when only the active list is known
				p.state.apply(&decisionStream{bans: s.bans}, false, now)
			}
			p.applyDecisions(&p.state, fmt.Errorf("its answer lacks %d decisions whose end has not come, as if its database were busy; it is asked again, and believed if it stays so", missing), now)
			return pollRetryInterval
		}
		p.lastFullSync = now
		p.state.apply(s, true, now)
	} else {
		p.state.apply(s, false, now)
	}
	p.applyDecisions(&p.state, nil, now)
	p.usage.send(ctx, p.lapi, p.feeds, &p.state, now)
	return min(max(pollInterval, 20*time.Since(start)), maxPollInterval) // a million decisions take seconds to process
}

// countMissing returns how many active decisions a full sync lacks, or 0 if the response should be trusted. While its
// database is unavailable, the LAPI returns an empty or partial list as if it were complete (CrowdSec issue 4691).
func (p *crowdSecPoller) countMissing(s *decisionStream, now time.Time) (n int) {
	received := make(map[netip.Prefix]bool, len(s.bans))
	for _, b := range s.bans {
		received[b.prefix] = true
	}
	known := len(p.state.decisions)
	for prefix, d := range p.state.decisions {
		if !received[prefix] && d.expiresAt.After(now.Add(expiryGracePeriod)) {
			n++
		}
	}
	if p.state.decisions == nil { // after a restart only the stored list is available
		l, _ := p.activeList()
		known = l.List.Len()
		l.List.Each(func(prefix netip.Prefix) bool {
			if !received[prefix] {
				n++
			}
			return true
		})
	}
	if n < minMissingDecisions || n*10 < known {
		p.partialSince = time.Time{}
		return 0
	}
	if p.partialSince.IsZero() {
		p.partialSince = now
	}
	if now.Sub(p.partialSince).Abs() >= partialSyncTimeout {
		p.partialSince = time.Time{}
		return 0
	}
	return n
}

// fetchDecisions requests the changes since the last poll, or all decisions if a full sync is due. Before a full sync
// it rereads the API key, which may have been rotated.
func (p *crowdSecPoller) fetchDecisions(ctx context.Context) (s *decisionStream, err error) {
	defer p.feeds.recoverPanic(&err)
	if p.lastFullSync.IsZero() {
		key, err := readAPIKey(p.Feed)
		if err != nil {
			return nil, err
		}
		p.lapi = newLAPI(p.LAPI, key, p.feeds.o.UserAgent)
	}
	return p.lapi.fetchStream(ctx, p.lastFullSync.IsZero())
}

// applyDecisions activates the decisions if they have changed. err is the error of the poll, if any.
func (w *feedWorker) applyDecisions(c *decisionSet, err error, now time.Time) {
	_ = w.updateRecord(func(r *sourceRecord) {
		was := *r
		switch {
		case c.changed || err == nil && !w.hasCopy(r):
			w.submitList(r, c.prefixes(), now)
			if r.Pending != nil {
				w.removeDeleted(c, now)
			}
			c.changed = false
		case err == nil:
			w.confirmUnchanged(r, now)
		}
		if err != nil {
			r.LastConfirmed, r.LastError, r.FailingSince, r.Failures = was.LastConfirmed, was.LastError, was.FailingSince, was.Failures
			r.recordFailure(now, shortError(err))
		}
	})
}

// removeDeleted removes the bans that CrowdSec has deleted from the active list while a new list awaits approval.
func (w *feedWorker) removeDeleted(c *decisionSet, now time.Time) {
	l, _ := w.activeList()
	var rest block.Prefixes
	l.List.Each(func(p netip.Prefix) bool {
		if _, found := c.decisions[p]; found {
			_ = rest.Add(p) // cannot fail: p comes from a valid list
		}
		return true
	})
	if rest.Len() == l.List.Len() {
		return
	}
	l.List = rest
	if _, err := w.feeds.o.Table.Put(l, true); err != nil {
		w.feeds.o.Log.Warn("deleted decisions of CrowdSec are still in force", "feed", w.Name, "error", err)
	}
}
