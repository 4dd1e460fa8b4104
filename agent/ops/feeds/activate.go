package feeds

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file decides what happens to a list that has been fetched. A feed has at most two versions of its list:
//
//   - The active list is in the block table and is enforced. It expires unless it is renewed, which happens as long as
//     the source confirms that the list is current.
//   - A pending list is a newer version that looked suspicious, for example because it has grown tenfold or lists
//     known senders, which are clients whose mail was recently accepted. The active list stays in force until an
//     operator runs `mxshieldctl feed accept`, or a later assessment finds nothing suspicious.
//
// The functions that take a *sourceRecord change it, and run within feedWorker.updateRecord, which saves it.

const (
	defaultListTTL = 7 * 24 * time.Hour // lifetime of a list after it was last confirmed to be current
	// lapiListTTL is the lifetime of a list from CrowdSec's local API (LAPI). CrowdSec's own bans last four hours by
	// default.
	lapiListTTL = 24 * time.Hour
	// pendingRecheckInterval is how often a list that awaits approval is assessed again. The result can differ because
	// the known senders have changed or the active list has expired.
	pendingRecheckInterval = time.Hour
	activeRecheckInterval  = 20 * time.Hour // how often an active list is compared with the known senders

	maxSampleSenders = 10 // known senders that the status shows for a list
)

// submitList activates a list, or holds it for approval if it looks suspicious. Of list, it uses only the fields List
// and Expiries.
func (w *feedWorker) submitList(record *sourceRecord, list *block.FeedList, now time.Time) {
	// Compare the list with the active one, except for CrowdSec, whose decisions may legitimately all expire at once.
	var previous listStats
	if old, ok := w.activeList(); ok && w.LAPI == "" {
		previous = computeListStats(&old.List, &Impact{KnownSenders: old.Known})
	}

	record.LastAssessed = now
	impact := w.feeds.opts.Table.Assess(&list.List)
	current := computeListStats(&list.List, &impact)
	reason := approvalReason(current, &impact, previous, record.ApprovedStats)
	if reason == "" {
		w.activateList(record, list, &impact, now)
		return
	}

	// Hold the list for approval. If an earlier version is pending already, the operator has been warned.
	since := now
	if record.Pending != nil {
		since = record.Pending.Since
	} else {
		w.feeds.opts.Log.Warn("feed update held for approval", "feed", w.Name, "why", reason)
	}
	record.clearFailure()
	record.Pending = &PendingList{
		Since:     since,
		Reason:    reason,
		Senders:   firstPrefixes(&impact.KnownSenders, maxSampleSenders),
		listStats: current,
	}
	w.pendingList = list
}

// confirmUnchanged records that the feed's list has not changed at its source. If an assessment is due, it compares the
// list with the known senders again.
func (w *feedWorker) confirmUnchanged(record *sourceRecord, now time.Time) {
	// If a list is pending, it is that version which the source has confirmed.
	if record.Pending != nil && w.pendingList != nil {
		record.clearFailure()
		if now.Sub(record.LastAssessed).Abs() >= pendingRecheckInterval {
			w.submitList(record, w.pendingList, now)
		}
		return
	}

	active, ok := w.activeList()
	if !ok {
		err := errors.New("the server returned 304 Not Modified, but there is no local copy of the list")
		record.recordFailure(now, err)
		record.clearValidators()
		return
	}

	// Activating the list again renews it, and exempts the clients that have become known senders meanwhile.
	record.recordSuccess(now)
	isRecheckDue := now.Sub(record.LastActivated).Abs() >= activeRecheckInterval
	isRenewalDue := active.Until.Sub(now) < w.listTTL()/2
	if isRecheckDue || isRenewalDue {
		impact := w.feeds.opts.Table.Assess(&active.List)
		w.activateList(record, &active, &impact, now)
	}
}

// listTTL returns how long the feed's list is enforced after its activation.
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

// activateList puts a list into the block table, so that it is enforced, and updates the feed's record.
func (w *feedWorker) activateList(record *sourceRecord, list *block.FeedList, impact *Impact, now time.Time) {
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
		record.clearValidators()
	}
	if err != nil {
		record.recordFailure(now, err)
		return
	}

	record.recordSuccess(now)
	record.LastActivated = now
	record.Pending = nil
	w.pendingList = nil
	// Reset the prefix count that an operator approved, so that the next list's size is compared with this list's.
	record.ApprovedStats.Prefixes = 0

	if w.LAPI == "" { // CrowdSec's list may change at every poll
		w.feeds.opts.Log.Info("feed activated", "feed", w.Name,
			"prefixes", active.List.Len(), "known_senders", impact.KnownSenders.Len())
	}
}

// Accept approves and activates the named feed's pending list. If that list is no longer in memory, Accept returns the
// time of the next download. The downloaded list is then activated, unless it is more suspicious than the approved one.
func (f *Feeds) Accept(name string, now time.Time) (next time.Time, err error) {
	workers := f.currentWorkers()
	i := slices.IndexFunc(workers, func(worker *feedWorker) bool { return worker.Name == name })
	if i < 0 {
		return next, hint.New("run `mxshieldctl feed list` to see all feeds", "no feed %q in the config", name)
	}
	worker := workers[i]

	wasPending := false
	saveErr := worker.updateRecord(func(record *sourceRecord) {
		wasPending = record.Pending != nil
		if wasPending {
			next = worker.approve(record, now)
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

// approve records the operator's approval and submits the pending list again. If a restart has lost that list, it
// schedules a download and returns its time. Otherwise it returns the zero time.
func (w *feedWorker) approve(record *sourceRecord, now time.Time) (next time.Time) {
	record.ApprovedStats = record.Pending.listStats
	// A count of zero means that no size was approved. An empty list is within the tolerance of a count of one.
	record.ApprovedStats.Prefixes = max(record.Pending.Prefixes, 1)

	if w.pendingList != nil {
		w.submitList(record, w.pendingList, now)
		return time.Time{}
	}

	record.NextRequest = w.nextFetchLocked(record, now)
	record.Pending = nil
	record.clearValidators()
	return record.NextRequest
}
