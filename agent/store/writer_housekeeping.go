package store

import (
	"context"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/lib/diskio"
	"github.com/mxshield/mxshield/agent/lib/task"
)

const (
	compactInterval = 10 * time.Minute // how often the state file is compacted

	// Once in purgeInterval, the state file is copied to a new file, so that no deleted data remains in it.
	purgeInterval      = 7 * 24 * time.Hour
	purgeRetryInterval = 24 * time.Hour // delay after a failed purge
	lastPurgeKey       = "renewed"      // state file key for the time of the last purge, in Unix seconds

	auditRetention = 365 * 24 * time.Hour // a purge deletes older audit records
)

// RunHousekeeping compacts, shrinks and purges the state file as necessary, until ctx is done. It also deletes old
// damaged files.
func (w *Writer) RunHousekeeping(ctx context.Context) {
	w.expireQuarantined(w.opts.Table.TrustedNow(time.Now()))
	w.shrink(ctx)
	task.Every(ctx, compactInterval, func(now time.Time) {
		w.expireQuarantined(w.opts.Table.TrustedNow(now))
		w.PurgeIfDue(ctx, w.opts.Table.TrustedNow(now))
		switch {
		case w.file.isCompactionDue(w.opts.Table.Count(time.Now()).Entries):
			w.compact(ctx)
			w.shrink(ctx)
		case w.file.isShrinkDue():
			w.shrink(ctx)
		}
	})
}

// shrink only logs a failure, because the old file stays in use.
func (w *Writer) shrink(ctx context.Context) {
	if err := w.file.Shrink(ctx); err != nil && ctx.Err() == nil {
		w.log.Warn("cannot shrink the state file", "error", err)
	}
}

// Erase rewrites the state file so that no deleted record remains in it, and applies the edit function to the texts
// that [Store.Erase] lists. It also deletes the damaged files that repairs have left.
func (w *Writer) Erase(edit func(string) string) error {
	return w.await(diskio.Go(func() error { return w.file.Erase(context.Background(), edit) }))
}

// compact removes the records that the block table no longer needs, and raises a warning if that fails.
func (w *Writer) compact(ctx context.Context) {
	table := w.opts.Table
	isBlocked := func(p netip.Prefix) bool { return table.Decide(p, table.TrustedNow(time.Now())).Drop }
	liveEntries := table.Count(time.Now()).Entries

	removed, err := w.file.Compact(ctx, liveEntries, table.Contains, isBlocked)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		w.warnings.WarnEvent("compact", "cannot compact the state file, so it may keep growing", err)
		return
	}
	if removed > 0 {
		w.log.Debug("state file compacted", "removed", removed)
	}
}

// PurgeIfDue copies the state file once a week to purge deleted data.
func (w *Writer) PurgeIfDue(ctx context.Context, now time.Time) {
	wait := w.nextPurge.Sub(now)
	if wait > 0 && wait <= purgeInterval { // a longer wait comes from a wrong clock
		return
	}
	w.nextPurge = now.Add(purgeRetryInterval) // in case this attempt fails

	err := w.Commit()
	if err == nil {
		// A quiet host may never reach the threshold for a compaction, and would keep the log lines of ended blocks.
		w.compact(ctx)
		err = w.file.Purge(ctx, now.Add(-auditRetention))
	}

	if ctx.Err() != nil {
		return // the next agent repeats the purge
	}
	if err != nil {
		const text = "cannot rewrite the state file, so it may still contain personal data older than privacy.keep"
		w.warnings.Warn("renew", text, err)
		return
	}

	w.warnings.Clear("renew")
	w.Put(lastPurgeKey, encodeTime(now))
	w.nextPurge = now.Add(purgeInterval)
}
