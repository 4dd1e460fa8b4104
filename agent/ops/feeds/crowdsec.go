package feeds

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/retry"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file implements a CrowdSec bouncer, which is CrowdSec's term for a program that enforces its decisions. A
// decision is typically the ban of an address for some hours.
//
// CrowdSec's local API (LAPI) first returns all decisions (a full sync), and then only those added or deleted since the
// previous request. It tracks the time of that request per API key. Updates are therefore missed if another client uses
// the same key or a response is lost. A periodic full sync repairs both cases.
//
// A crowdSecPoller merges each response into its decisionSet, and submits the set as the feed's list when it changes.

const (
	pollInterval      = 10 * time.Second // the default of CrowdSec's own firewall bouncer
	pollRetryInterval = 30 * time.Second // delay after a failed poll; doubles up to maxPollInterval
	maxPollInterval   = 5 * time.Minute
	fullSyncInterval  = time.Hour

	// partialSyncTimeout is how long the agent distrusts CrowdSec when its full list of bans appears incomplete. After
	// this time, the list is accepted as it is.
	partialSyncTimeout = 3 * time.Minute
	// minMissingDecisions is how many unexpired bans must be missing from CrowdSec's full list for that list to count
	// as incomplete. The missing bans must also be at least 10% of all known bans.
	minMissingDecisions = 10
	// expiryTolerance is the assumed error of a decision's expiry. CrowdSec sends only the remaining time, so the
	// result depends on how long the response took.
	expiryTolerance = time.Minute
)

// pollCrowdSec polls CrowdSec's local API for decisions until ctx is canceled.
func (w *feedWorker) pollCrowdSec(ctx context.Context) {
	poller := newCrowdSecPoller(w, time.Now())
	for {
		wait := poller.poll(ctx, time.Now())
		if !task.Sleep(ctx, wait) {
			return
		}
	}
}

// crowdSecPoller holds the state of a CrowdSec feed between polls.
type crowdSecPoller struct {
	*feedWorker
	decisionSet  decisionSet
	lapi         *lapiClient
	backoff      retry.Backoff // delay after failed polls
	lastFullSync time.Time     // time of the last fetch of all decisions; zero forces a new one
	// partialSince is when CrowdSec first returned a full list that lacked many unexpired bans. It is zero while the
	// lists are complete.
	partialSince  time.Time
	usageReporter usageReporter
}

func newCrowdSecPoller(w *feedWorker, now time.Time) *crowdSecPoller {
	return &crowdSecPoller{
		feedWorker:    w,
		backoff:       retry.Backoff{Min: pollRetryInterval, Max: maxPollInterval},
		usageReporter: usageReporter{startedAt: now, lastSent: now},
	}
}

// poll fetches and applies the decisions made since the last call. It returns the delay until the next poll.
func (p *crowdSecPoller) poll(ctx context.Context, now time.Time) (wait time.Duration) {
	start := time.Now()
	if now.Sub(p.lastFullSync).Abs() >= fullSyncInterval {
		p.lastFullSync = time.Time{}
	}
	isFullSync := p.lastFullSync.IsZero()

	stream, err := p.fetchDecisions(ctx, isFullSync)
	if ctx.Err() != nil {
		return 0
	}
	if err != nil {
		p.recordFailure(err, now)
		p.lastFullSync = time.Time{} // the lost response may have had changes
		if retryAfter, ok := errors.AsType[*fetch.RetryAfterError](err); ok {
			return time.Until(retryAfter.Until)
		}
		p.backoff.Fail(now)
		return p.backoff.Remaining(now)
	}
	p.backoff.Reset()

	if isFullSync {
		if err := p.checkFullSync(stream, now); err != nil {
			p.recordFailure(err, now)
			return pollRetryInterval
		}
		p.lastFullSync = now
	}

	p.decisionSet.apply(stream, isFullSync, now)
	p.applyDecisions(now)
	p.usageReporter.send(ctx, p.lapi, p.feeds, &p.decisionSet, now)

	// The delay grows with the duration of the poll, because a million decisions take seconds to process.
	wait = max(pollInterval, 20*time.Since(start)) // polls take at most about 5% of the time
	return min(wait, maxPollInterval)
}

// checkFullSync returns an error if a full sync lacks many active bans. While its database is unavailable, CrowdSec's
// local API returns an empty or partial list as if it were complete (CrowdSec issue 4691). The bans may also have been
// deleted, so checkFullSync tracks how long they have been missing, and accepts the response after partialSyncTimeout.
func (p *crowdSecPoller) checkFullSync(stream *decisionStream, now time.Time) error {
	received := make(map[netip.Prefix]bool, len(stream.bans))
	for _, ban := range stream.bans {
		received[ban.prefix] = true
	}

	// A ban that is about to expire may already have ended at CrowdSec.
	active, _ := p.activeList()
	soon := p.expiry(now, expiryTolerance)
	missing := 0
	for i, prefix := range prefixesOf(&active) {
		if !received[prefix] && !hasExpired(&active, i, soon) {
			missing++
		}
	}

	isPartial := missing >= minMissingDecisions && missing*10 >= active.List.Len() // at least 10%
	if isPartial && p.partialSince.IsZero() {
		p.partialSince = now
	}
	if isPartial && now.Sub(p.partialSince).Abs() < partialSyncTimeout {
		return fmt.Errorf("the LAPI response is missing %s, possibly because its database is busy; "+
			"retrying, and accepting the response if it stays the same",
			hint.Count(missing, "unexpired decision", "unexpired decisions"))
	}

	p.partialSince = time.Time{}
	return nil
}

// fetchDecisions requests all decisions if full is true, and otherwise the changes since the last poll. Before a full
// sync it rereads the API key, which may have been rotated.
func (p *crowdSecPoller) fetchDecisions(ctx context.Context, full bool) (_ *decisionStream, err error) {
	defer p.feeds.recoverPanic(&err)

	if full {
		key, err := readAPIKey(p.Feed)
		if err != nil {
			return nil, err
		}
		p.lapi = newLAPI(p.LAPI, key, p.feeds.opts.UserAgent)
	}
	return p.lapi.fetchStream(ctx, full)
}

// applyDecisions activates the decisions after a successful poll, if they have changed.
func (p *crowdSecPoller) applyDecisions(now time.Time) {
	_ = p.updateRecord(func(record *sourceRecord) {
		if !p.decisionSet.changed && p.hasLocalCopy(record) {
			p.confirmUnchanged(record, now)
			return
		}

		p.submitList(record, p.feedList(now), now)
		if record.Pending != nil {
			p.removeDeleted()
		}
		p.decisionSet.changed = false
	})
}

// feedList returns the banned prefixes and their expiries.
func (p *crowdSecPoller) feedList(now time.Time) *block.FeedList {
	list := new(block.FeedList)
	for prefix := range p.decisionSet.decisions {
		_ = list.List.Add(prefix) // cannot fail: prefixes that are too wide were dropped during decoding
	}

	start := p.expiry(now, 0) // now, unless the system clock is behind
	list.Expiries = make([]int64, 0, list.List.Len())
	for prefix := range list.List.Each {
		remaining := p.decisionSet.decisions[prefix].expiresAt().Sub(now)
		list.Expiries = append(list.Expiries, start.Add(remaining).Unix())
	}
	return list
}

// removeDeleted removes from the active list the bans that CrowdSec has since deleted. It is used while a new list
// awaits approval.
func (p *crowdSecPoller) removeDeleted() {
	active, _ := p.activeList()
	p.feeds.removePrefixes(&active, func(_ int, prefix netip.Prefix) bool {
		_, found := p.decisionSet.decisions[prefix]
		return !found
	})
}
