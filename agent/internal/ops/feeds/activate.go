package feeds

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
)

const (
	defaultListTTL = 7 * 24 * time.Hour // lifetime of a list after it was last confirmed to be current
	lapiListTTL    = 24 * time.Hour     // CrowdSec's own decisions last four hours by default
	// pendingRecheckInterval is how often a pending list is reassessed. The known senders may have changed, or the
	// active list may have expired.
	pendingRecheckInterval = time.Hour
	activeRecheckInterval  = 20 * time.Hour // how often an active list is compared with the known senders

	// lapiStoreInterval is how often CrowdSec decisions are written to disk. A restart fetches them all again.
	lapiStoreInterval = 10 * time.Minute
)

// submitList activates a list, or holds it for approval if it looks suspicious. It must be called within updateRecord.
func (w *feedWorker) submitList(r *sourceRecord, list *block.Prefixes, now time.Time) {
	var previous listStats
	if old, ok := w.activeList(); ok && w.LAPI == "" { // CrowdSec decisions may legitimately all expire at once
		previous = computeListStats(&old.List, &Impact{KnownSenders: old.Known})
	}
	r.LastAssessed = now
	t := w.feeds.o.Table.Assess(list)
	current := computeListStats(list, &t)
	why := approvalReason(current, &t, previous, r.Approved)
	if why == "" {
		w.activateList(r, list, &t, now)
		return
	}
	since := now
	if r.Pending != nil {
		since = r.Pending.Since
	} else {
		w.feeds.o.Log.Warn("a new list of a feed waits until somebody agrees", "feed", w.Name, "why", why)
	}
	r.LastError, r.FailingSince, r.Failures = "", time.Time{}, 0
	r.Pending = &PendingList{Since: since, Reason: why, Senders: firstPrefixes(&t.KnownSenders, 10), listStats: current}
	w.pendingList = list
}

// confirmUnchanged records that the list is still current, and reassesses it if that is due.
func (w *feedWorker) confirmUnchanged(r *sourceRecord, now time.Time) {
	if r.Pending != nil && w.pendingList != nil {
		r.LastError, r.FailingSince, r.Failures = "", time.Time{}, 0
		if now.Sub(r.LastAssessed).Abs() >= pendingRecheckInterval {
			w.submitList(r, w.pendingList, now)
		}
		return
	}
	l, ok := w.activeList()
	if !ok {
		r.recordFailure(now, "it says that its list has not changed, and there is none here")
		r.ETag, r.LastModified = "", ""
		return
	}
	r.recordSuccess(now)
	if now.Sub(r.LastActivated).Abs() >= activeRecheckInterval || l.Until.Sub(now) < w.listTTL()/2 {
		t := w.feeds.o.Table.Assess(&l.List)
		w.activateList(r, &l.List, &t, now)
	}
}

func (w *feedWorker) listTTL() time.Duration {
	if w.LAPI != "" {
		return lapiListTTL
	}
	return defaultListTTL
}

// activateList puts a list into the table and updates its record.
func (w *feedWorker) activateList(r *sourceRecord, list *block.Prefixes, t *Impact, now time.Time) {
	l := block.FeedList{Name: w.Name, Source: w.SourceHash(), Reason: w.Location(), List: *list, Known: t.KnownSenders, Until: now.Add(w.listTTL()).Round(time.Second)}
	store := true
	if w.LAPI != "" {
		if old, _ := w.activeList(); old.Until.Sub(now) > lapiListTTL*3/4 {
			l.Until = old.Until // a new expiry would rewrite all prefixes in the kernel every ten seconds
		}
		if store = now.Sub(w.lastStored).Abs() >= lapiStoreInterval; store {
			w.lastStored = now
		}
	}
	stored, err := w.feeds.o.Table.Put(l, store)
	if err != nil || !stored { // the active list differs from this one, or will after a restart
		r.ETag, r.LastModified = "", ""
	}
	if err != nil {
		r.recordFailure(now, shortError(err))
		return
	}
	r.recordSuccess(now)
	r.LastActivated, r.Pending, w.pendingList = now, nil, nil
	r.Approved.Prefixes = 0 // the next list is compared with this one, not with the approved size
	if w.LAPI == "" {
		w.feeds.o.Log.Info("a feed is in force", "feed", w.Name, "prefixes", list.Len(), "known_senders", t.KnownSenders.Len())
	}
}

// Accept approves and activates the pending list of a feed. If that list is no longer in memory, Accept returns the
// time of the next fetch. The list is activated then, unless it has become more suspicious.
func (f *Feeds) Accept(name string, now time.Time) (next time.Time, err error) {
	for _, w := range f.currentWorkers() {
		if w.Name != name {
			continue
		}
		failed := w.updateRecord(func(r *sourceRecord) {
			if r.Pending == nil {
				err = hint.New("`mxshieldctl feed list` shows how it fares", "no list of the feed %s waits", name)
				return
			}
			r.Approved = r.Pending.listStats
			if w.pendingList != nil {
				w.submitList(r, w.pendingList, now)
				return
			}
			next = w.nextFetchLocked(r, now)
			r.NextRequest, r.Pending, r.ETag, r.LastModified = next, nil, "", ""
		})
		if err == nil && failed != nil {
			err = fmt.Errorf("it is done, but a restart may forget it: %w", failed)
		}
		return next, err
	}
	return next, hint.New("`mxshieldctl feed list` shows all feeds", "the config has no feed %q", name)
}
