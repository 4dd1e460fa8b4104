package feeds

import (
	"fmt"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
)

const (
	defaultListTTL = 7 * 24 * time.Hour // lifetime of a list after it was last confirmed to be current
	// lapiListTTL is the lifetime of a list from CrowdSec's local API (LAPI). CrowdSec's own bans last four hours by
	// default.
	lapiListTTL = 24 * time.Hour
	// pendingRecheckInterval is how often a list that awaits approval is assessed again. The result can differ because
	// the known senders have changed or the active list has expired.
	pendingRecheckInterval = time.Hour
	activeRecheckInterval  = 20 * time.Hour // how often an active list is compared with the known senders
)

// submitList activates a list, or holds it for approval if it looks suspicious. It uses only the fields List and
// Expiries, and must be called within updateRecord.
func (w *feedWorker) submitList(r *sourceRecord, list *block.FeedList, now time.Time) {
	var previous listStats
	if old, ok := w.activeList(); ok && w.LAPI == "" { // CrowdSec decisions may legitimately all expire at once
		previous = computeListStats(&old.List, &Impact{KnownSenders: old.Known})
	}

	r.LastAssessed = now
	impact := w.feeds.opts.Table.Assess(&list.List)
	current := computeListStats(&list.List, &impact)
	reason := approvalReason(current, &impact, previous, r.ApprovedStats)
	if reason == "" {
		w.activateList(r, list, &impact, now)
		return
	}

	since := now
	if r.Pending != nil {
		since = r.Pending.Since
	} else {
		w.feeds.opts.Log.Warn("feed update held for approval", "feed", w.Name, "why", reason)
	}
	r.clearFailure()
	r.Pending = &PendingList{
		Since:     since,
		Reason:    reason,
		Senders:   firstPrefixes(&impact.KnownSenders, 10),
		listStats: current,
	}
	w.pendingList = list
}

// confirmUnchanged records that the feed's list has not changed at its source. If an assessment is due, it compares the
// list with the known senders again.
func (w *feedWorker) confirmUnchanged(r *sourceRecord, now time.Time) {
	if r.Pending != nil && w.pendingList != nil {
		r.clearFailure()
		if now.Sub(r.LastAssessed).Abs() >= pendingRecheckInterval {
			w.submitList(r, w.pendingList, now)
		}
		return
	}

	active, ok := w.activeList()
	if !ok {
		r.recordFailure(now, "the server returned 304 Not Modified, but there is no local copy of the list")
		r.clearValidators()
		return
	}

	r.recordSuccess(now)
	isRecheckDue := now.Sub(r.LastActivated).Abs() >= activeRecheckInterval
	isRenewalDue := active.Until.Sub(now) < w.listTTL()/2
	if isRecheckDue || isRenewalDue {
		impact := w.feeds.opts.Table.Assess(&active.List)
		w.activateList(r, &active, &impact, now)
	}
}

func (w *feedWorker) listTTL() time.Duration {
	if w.LAPI != "" {
		return lapiListTTL
	}
	return defaultListTTL
}

// expiry returns when a lifetime that starts now ends. If the system clock is behind, it counts from the trusted time,
// because the lifetime would otherwise end as soon as the clock is corrected.
func (w *feedWorker) expiry(now time.Time, lifetime time.Duration) time.Time {
	if trusted := w.feeds.opts.TrustedNow(now); trusted.After(now) {
		now = trusted
	}
	return now.Add(lifetime).Round(time.Second)
}

// activateList puts a list into the block table, so that it is enforced, and updates the feed's record r.
func (w *feedWorker) activateList(r *sourceRecord, list *block.FeedList, impact *Impact, now time.Time) {
	active := block.FeedList{
		Name:     w.Name,
		Source:   w.SourceHash(),
		Reason:   w.Location(),
		List:     list.List,
		Expiries: list.Expiries,
		Known:    impact.KnownSenders,
		Until:    w.expiry(now, w.listTTL()),
	}
	if w.LAPI != "" {
		if old, _ := w.activeList(); old.Until.Sub(now) > lapiListTTL*3/4 {
			// Keep the old expiry. A new one would rewrite all prefixes in the kernel at every poll, which is every ten
			// seconds.
			active.Until = old.Until
		}
	}

	stored, err := w.feeds.opts.Table.Put(active)
	// If the list was not activated or not saved, it must be downloaded again.
	if err != nil || !stored {
		r.clearValidators()
	}
	if err != nil {
		r.recordFailure(now, shortError(err))
		return
	}

	r.recordSuccess(now)
	r.LastActivated = now
	r.Pending = nil
	w.pendingList = nil
	// Reset the prefix count that an operator approved, so that the next list's size is compared with this list's.
	r.ApprovedStats.Prefixes = 0

	if w.LAPI == "" {
		w.feeds.opts.Log.Info("feed activated", "feed", w.Name,
			"prefixes", active.List.Len(), "known_senders", impact.KnownSenders.Len())
	}
}

// Accept approves and activates the named feed's pending list. If that list is no longer in memory, Accept returns the
// time of the next download. The downloaded list is then activated, unless it is more suspicious than the approved one.
func (f *Feeds) Accept(name string, now time.Time) (next time.Time, err error) {
	workers := f.currentWorkers()
	i := slices.IndexFunc(workers, func(w *feedWorker) bool { return w.Name == name })
	if i < 0 {
		return next, hint.New("run `mxshieldctl feed list` to see all feeds", "no feed %q in the config", name)
	}
	w := workers[i]

	wasPending := false
	saveErr := w.updateRecord(func(r *sourceRecord) {
		wasPending = r.Pending != nil
		if wasPending {
			next = w.approve(r, now)
		}
	})
	if !wasPending {
		return next, hint.New("run `mxshieldctl feed list` to see its status",
			"feed %s has no update awaiting approval", name)
	}
	if saveErr != nil {
		return next, fmt.Errorf("the update was approved, but the approval could not be saved "+
			"and may be lost on restart: %w", saveErr)
	}
	return next, nil
}

// approve does the work of Accept, and must be called within updateRecord.
func (w *feedWorker) approve(r *sourceRecord, now time.Time) (next time.Time) {
	r.ApprovedStats = r.Pending.listStats
	if w.pendingList != nil {
		w.submitList(r, w.pendingList, now)
		return time.Time{}
	}

	r.NextRequest = w.nextFetchLocked(r, now)
	r.Pending = nil
	r.clearValidators()
	return r.NextRequest
}
