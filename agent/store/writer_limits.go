package store

import (
	"maps"
	"net/netip"
	"slices"
)

// This file limits the memory of changes that are not on disk yet.
//
// Block entries and scores can wait in the block table and the scorer. Evidence and audit records exist only in the
// Writer, so it discards them, with a warning, if the disk is too far behind.

const (
	// The queue is full when it has reached either of these limits.
	maxQueuedBatches = 40
	maxQueuedBytes   = 8 << 20

	// When the evidence and audit records that wait for a place in the queue have reached evidenceCutoff bytes, further
	// evidence is discarded. Audit records are smaller and summarize the evidence, so they are kept up to auditCutoff.
	evidenceCutoff = 8 << 20
	auditCutoff    = 12 << 20

	// recordOverhead is the approximate memory of a record in a batch, without its variable-length data.
	recordOverhead = 128

	// partSize is the number of scores, of evidence records or of audit records in one part of a backlog. It exceeds
	// what a batch has while the disk keeps up with a live log.
	partSize = 3 * batchSize

	// maxMergedKeys limits the scores and evidence records of merged batches. Each may be on a different page of the
	// file, and bbolt needs up to 10 kB of memory for every page that a transaction changes.
	maxMergedKeys = 8 * partSize

	// maxMergedRecords limits all records of merged batches, including those that are appended.
	maxMergedRecords = 2 * MaxTransactionRecords
)

// MaxScores returns the number of clients whose scores may be added to the batch.
func (b *Batch) MaxScores() int {
	if b.isBacklog {
		return partSize
	}
	return MaxTransactionRecords
}

// isQueueFull reports whether the queue has reached its limit in batches or in bytes.
func (w *Writer) isQueueFull() bool { return w.queueReaches(maxQueuedBatches, maxQueuedBytes) }

// queueReaches reports whether the queue has at least the given number of batches or of bytes. Entries that are still
// to be fetched (see Batch.AddEntries) reach any limit, because their number is unknown.
func (w *Writer) queueReaches(batches, bytes int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	size := 0
	for _, b := range w.queue {
		size += b.size
		if b.moreEntries != nil {
			return true
		}
	}
	return len(w.queue) >= batches || size >= bytes
}

// pushLocked appends a batch to the queue and estimates its size.
func (w *Writer) pushLocked(b *Batch) {
	b.size = countRecords(b) * recordOverhead
	b.size += valueBytes(b.ScoreRecords) + valueBytes(b.SecondaryScores) + valueBytes(b.Evidence)
	b.size += valueBytes(b.Checkpoints) + valueBytes(b.Extra)
	for _, a := range b.Audit {
		b.size += len(a.Detail)
	}
	w.queue = append(w.queue, b)
}

func valueBytes[K comparable](records map[K][]byte) (n int) {
	for _, v := range records {
		n += len(v)
	}
	return n
}

// pushInPartsLocked appends a batch to the queue. Records that are too many for one transaction are queued in parts
// ahead of the rest, because the log checkpoints and the replication state must not be ahead of them.
func (w *Writer) pushInPartsLocked(b *Batch) {
	if b.moreEntries != nil {
		w.pushLocked(&Batch{Entries: b.Entries})
		w.pushLocked(&Batch{moreEntries: b.moreEntries})
		b.Entries = nil
		b.moreEntries = nil
	}

	if len(b.Audit) > partSize {
		for part := range slices.Chunk(b.Audit, partSize) {
			w.pushLocked(&Batch{Audit: part})
		}
		b.Audit = nil
	}

	if len(b.Evidence) > partSize {
		sorted := slices.SortedFunc(maps.Keys(b.Evidence), netip.Prefix.Compare) // neighbors share pages
		for prefixes := range slices.Chunk(sorted, partSize) {
			var part Batch
			for _, p := range prefixes {
				part.Evidence = setInMap(part.Evidence, p, b.Evidence[p])
			}
			w.pushLocked(&part)
		}
		b.Evidence = nil
	}

	w.pushLocked(b)
}

// addPending calls add, with w.mu held, to put a record with size bytes of data into the next batch. If the disk is
// behind and that batch has reached cutoff bytes, it raises a warning instead.
func (w *Writer) addPending(size, cutoff int, add func()) {
	w.mu.Lock()
	diskKeepsUp := len(w.queue) == 0 && w.file.commitDuration() < maxBackpressure
	fits := diskKeepsUp || w.batch.size < cutoff
	if fits {
		w.batch.size += recordOverhead + size
		add()
	}
	w.mu.Unlock()

	if !fits {
		w.warnings.WarnEvent("discarded", "the disk did not keep up, so the evidence or history of some blocks "+
			"was not saved; the blocks themselves are not affected", nil)
	}
}
