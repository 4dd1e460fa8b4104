package block

import "time"

// This file applies the many entries of an import or a bulk unblock.

// A batch is the state of a call to ApplyBatch.
type batch struct {
	unenforced []prefixKey // prefixes of the blocks that are stored, but not yet written to the kernel
}

// noBatch is the batch of an entry that is applied by itself.
var noBatch *batch

// An Outcome is what ApplyBatch has done with one entry.
type Outcome struct {
	Result
	Err error
}

// ApplyBatch is like calling Restore for each automatic block and Apply for each other entry, in order. It
// appends their outcomes to the given list. It differs in two ways:
//
//   - Consecutive blocks are written to the kernel together, so a prefix inside several of them changes only once. The
//     results of blocks do not report a failed write; Count does.
//   - Drain does not return the entries. The caller must save them, or else call QueueForDrain.
//
// laterBlocks is the number of blocks that the caller will apply next, for which the kernel can reserve room.
func (t *Table) ApplyBatch(outcomes []Outcome, entries []Entry, laterBlocks int, now time.Time) []Outcome {
	var b batch
	for len(entries) > 0 {
		blocks := countLeadingBlocks(entries)
		if blocks == 0 {
			e := entries[0]
			e.Local = false
			result, err := t.apply(e, now, &b)
			outcomes = append(outcomes, Outcome{result, err})
			entries = entries[1:]
			continue
		}

		part := entries[:min(blocks, lockBatchSize)]
		outcomes = t.applyBlocks(outcomes, part, blocks+laterBlocks, now, &b)
		entries = entries[len(part):]
	}
	return outcomes
}

func countLeadingBlocks(entries []Entry) (n int) {
	for n < len(entries) && entries[n].Kind == Block {
		n++
	}
	return n
}

// applyBlocks stores the first of about total blocks, and writes them to the kernel before it unlocks the table.
func (t *Table) applyBlocks(outcomes []Outcome, blocks []Entry, total int, now time.Time, b *batch) []Outcome {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, e := range blocks {
		var outcome Outcome
		e.Local = false
		if e.Automatic() {
			outcome.Result, outcome.Err = t.restoreLocked(e, now, b)
		} else {
			outcome.Result, outcome.Err = t.applyLocked(e, now, b)
		}
		outcomes = append(outcomes, outcome)
	}

	_ = t.enforcer.refreshPart(ceilUnix32(now), b.unenforced, total) // the enforcer retries a failed write
	b.unenforced = b.unenforced[:0]
	return outcomes
}

// QueueForDrain makes Drain return entries from ApplyBatch that the caller could not save, or their replacements.
func (t *Table) QueueForDrain(entries []Entry) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for i := range entries {
		e := &entries[i]
		if id, ok := t.records.find(newPrefixKey(e.Prefix), entryRole(e, selfID)); ok {
			t.store.queueForPersist(id)
		}
	}
}
