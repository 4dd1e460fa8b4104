package feeds

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// A feedWorker fetches one configured feed. Exactly one of the feed's fields URL, File and LAPI is set, and selects
// its source: a download, a local file, or CrowdSec's local API.
type feedWorker struct {
	Feed
	feeds *Feeds

	// pendingList is the list that awaits approval. It is nil after a restart. Feeds.applyMu guards it.
	pendingList *block.FeedList
}

// startupJitter is the maximum random delay before a feed's first download. It spreads the load on the publisher when
// many hosts start at the same time.
const startupJitter = time.Minute

// run refreshes the list periodically until ctx is canceled.
func (w *feedWorker) run(ctx context.Context) {
	if w.LAPI != "" {
		w.pollCrowdSec(ctx)
		return
	}

	notBefore := time.Now()
	if w.URL != "" { // a file is read at once
		notBefore = notBefore.Add(rand.N(startupJitter))
	}

	for {
		now := time.Now()
		wait := max(w.nextFetch(now).Sub(now), notBefore.Sub(now))
		if wait <= 0 {
			w.refresh(ctx, now)
			wait = time.Second
		}

		if !task.Sleep(ctx, min(wait, time.Minute)) { // wakes each minute to notice clock changes and suspends
			return
		}
	}
}

// activeList returns the list that is currently enforced for this feed.
func (w *feedWorker) activeList() (block.FeedList, bool) {
	for _, l := range w.feeds.opts.Table.Lists() {
		if l.Name == w.Name && l.Source == w.SourceHash() {
			return l, true
		}
	}
	return block.FeedList{}, false
}

// loadRecord returns a copy of the record for the feed's source.
func (w *feedWorker) loadRecord() sourceRecord {
	w.feeds.mu.Lock()
	defer w.feeds.mu.Unlock()
	return w.feeds.records[w.SourceHash()]
}

// recordFailure records a failed attempt to fetch the list. The active list stays in force, but is not renewed.
func (w *feedWorker) recordFailure(err error, now time.Time) {
	_ = w.updateRecord(func(record *sourceRecord) { record.recordFailure(now, err) })
}

// updateRecord applies change to the record of the feed's source, and returns once the record is on disk. It holds
// Feeds.applyMu, so only one list is activated at a time.
//
// The write is skipped if only LastConfirmed has changed. For file and CrowdSec feeds, which are polled frequently, it
// is also skipped if only request and activation times or the failure count have changed.
func (w *feedWorker) updateRecord(change func(record *sourceRecord)) error {
	f := w.feeds
	f.applyMu.Lock()
	defer f.applyMu.Unlock()

	record := w.loadRecord()
	before := record
	change(&record)
	encoded, err := f.setRecord(w.SourceHash(), record)

	// Copy the fields that do not justify a write, so that the comparison ignores them.
	before.LastConfirmed = record.LastConfirmed
	if w.URL == "" {
		before.LastRequest = record.LastRequest
		before.Failures = record.Failures
		before.LastAssessed = record.LastAssessed
		before.LastActivated = record.LastActivated
	}
	if err != nil || record == before {
		return err
	}
	return f.opts.Save(encoded)
}
