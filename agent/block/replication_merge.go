package block

import (
	"slices"
	"time"
)

// This file adds the entries that arrive from peers. Of two entries with the same key, the newer one is kept, so all
// nodes end up with the same entries in any order of arrival.

// Merge adds an entry created by a peer and reports whether it was new. An entry older than the stored one changes
// nothing. An entry is not new either if its node has only renumbered it, as after a restart.
// Merge returns an error for an invalid entry.
func (t *Table) Merge(e Entry, now time.Time) (isNew bool, err error) {
	t.MergeAll([]Entry{e}, now, func(_ int, mergedIsNew bool, mergeErr error) {
		isNew, err = mergedIsNew, mergeErr
	})
	return isNew, err
}

// mergeBatchSize is the number of entries merged per acquisition of the table lock. A batch takes about a
// millisecond, so that an operator's command is not delayed by a burst of blocks.
const mergeBatchSize = 256

// MergeAll is a much faster equivalent of calling Merge for each entry in order. It calls done with the index and
// result of each entry. The table is locked during that call, so done must not use it.
func (t *Table) MergeAll(list []Entry, now time.Time, done func(i int, isNew bool, err error)) {
	merged := 0
	for batch := range slices.Chunk(list, mergeBatchSize) {
		t.mergeBatch(batch, now, func(isNew bool, err error) {
			done(merged, isNew, err)
			merged++
		})
	}
}

// mergeBatch merges the entries in list while it holds the lock, and calls done for each of them in order.
func (t *Table) mergeBatch(list []Entry, now time.Time, done func(isNew bool, err error)) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.initTrustLocked(now)
	maxStamp := maxValidStamp(now)

	// New blocks are collected and written to the kernel together. They are flushed before an entry that can end
	// blocks, so that mergeUnblockingEntry counts them.
	var changed []prefixKey
	flush := func() {
		if len(changed) > 0 {
			_ = t.enforcer.refresh(ceilUnix32(now), changed...) // failed kernel updates are retried later
			changed = changed[:0]
		}
	}

	for i := range list {
		e := &list[i]
		// After a restart, a node sends some of its entries again under the sequence numbers of its new epoch.
		isRenumbered := t.store.hasInOtherEpoch(e)
		if e.CanUnblock() {
			flush()
			isStored, err := t.mergeUnblockingEntry(e, now)
			done(isStored && !isRenumbered, err)
			continue
		}

		id, err := t.store.merge(e, maxStamp)
		isStored := id != noRecord
		if isStored {
			t.store.queueForPersist(id)
			changed = append(changed, t.records.at(id).key())
		}
		done(isStored && !isRenumbered, err)
	}
	flush()
}

// mergeUnblockingEntry merges an unblock, an allow or an OriginClear entry, and updates the kernel. It adds the number
// of blocks that have ended to the counter of the node that created the entry; see UnblockedBy.
func (t *Table) mergeUnblockingEntry(e *Entry, now time.Time) (isStored bool, err error) {
	// A lift, which is an unblock that a client has earned, is removed after a week. A peer that still has it must
	// not bring it back.
	if rec := newRecord(e); rec.isObsoleteLift(ceilUnix32(now)) {
		return false, nil
	}

	t.counter.recountIfStale(ceilUnix32(now))
	blocksBefore := t.counter.counts.Blocks

	id, err := t.store.merge(e, maxValidStamp(now))
	if id == noRecord { // the entry was rejected, or is not newer than the stored one
		return false, err
	}
	t.store.queueForPersist(id)

	if e.Kind == OriginClear {
		t.applyOriginClearsLocked(now)
	} else {
		_ = t.enforcer.refresh(ceilUnix32(now), t.records.at(id).key())
	}

	author := t.origins.origins[t.origins.ids[e.Origin]]
	author.unblockedCount += max(0, blocksBefore-t.counter.counts.Blocks)
	return true, nil
}

// ContainsAll checks for each entry in list whether the block table has an entry with the same key. It appends the
// results to the given slice and returns the extended slice.
func (t *Table) ContainsAll(list []Entry, results []bool) []bool {
	for batch := range slices.Chunk(list, mergeBatchSize) {
		t.mu.Lock()
		for i := range batch {
			results = append(results, t.store.contains(&batch[i]))
		}
		t.mu.Unlock()
	}
	return results
}
