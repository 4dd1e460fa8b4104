package store

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file commits batches to the state file.
//
// QueueBatch collects the effects of log lines in a batch and appends it to a queue, and writeQueue writes the queue in
// short transactions. They must be short because bbolt allows only one writer at a time, and an operator's command must
// not have to wait for 100,000 blocks to be written.
//
// If the disk is slow, the queue fills up and log reading pauses; see WaitForDisk. If the disk hangs or fails, reading
// continues. The changes then stay in the scorer and the block table, whose size is limited, and are later collected in
// parts. A stored score may then be older than the stored log checkpoint, but never newer, so a crash cannot make a
// line count twice.

const (
	// These constants set how often commits happen. A commit has a high fixed cost, so during a flood many blocks share
	// one. After a crash, the log lines since the last commit are read again.
	commitDelay         = 50 * time.Millisecond  // minimum delay before a new block is written
	minCommitInterval   = 250 * time.Millisecond // minimum time between two requested commits
	blockCommitInterval = time.Second            // minimum time between two commits that only new blocks have requested
	idleCommitInterval  = 5 * time.Second        // interval at which checkpoints and scores are written

	// batchSize is the number of changed sources that fill a batch.
	batchSize = 500

	// MaxTransactionRecords limits the scores in a batch. See also writer_limits.go.
	MaxTransactionRecords = 10_000

	// maxCatchUpTime is how long Commit keeps writing scores that did not fit into the previous batch.
	maxCatchUpTime = 30 * time.Second

	// targetCommitTime is the longest time that a transaction should take. A larger transaction costs less per score,
	// because more scores share a page of the file. But a manual change may have to wait for one transaction, and the
	// log reader waits for no longer than maxBackpressure.
	targetCommitTime = maxBackpressure / 2

	// clockKey is the state file key for the time at which the last batch was queued, in Unix seconds. At startup, the
	// block table restores its clock from this time.
	clockKey = "clock"

	// maxSavedClockAge is how often an idle agent saves that time. If it were an hour old, the next agent would
	// distrust the clock, and would backdate the events of its first hour.
	maxSavedClockAge = 15 * time.Minute

	// maxBackpressure is the longest time that log reading waits for one transaction.
	maxBackpressure = 250 * time.Millisecond

	// maxPendingRecords limits the manual changes that wait for the disk. Beyond it, the oldest are dropped, as an
	// audit bucket would do.
	maxPendingRecords = maxAuditRecords
)

// Run commits changes to the state file until ctx is canceled.
func (w *Writer) Run(ctx context.Context) {
	var lastCommit time.Time
	for w.waitForCommit(ctx, lastCommit) {
		done, err := w.commitOnce()
		if err == nil && !done {
			w.ScheduleCommit()
		}
		if err != nil && w.warnings.ShouldLog("commit", time.Minute, time.Now()) {
			w.log.Error("cannot write the state file; blocks are still enforced, "+
				"but a restart would lose recent changes", "error", err)
		}
		lastCommit = time.Now()
	}
}

// waitForCommit blocks until the commit after the one at lastCommit is due. It returns false if ctx is canceled first.
func (w *Writer) waitForCommit(ctx context.Context, lastCommit time.Time) bool {
	deadline := task.TickAfter(time.Now(), idleCommitInterval)
	timer := time.NewTimer(time.Until(deadline))
	defer timer.Stop()

	// A nil channel is never ready.
	// The first signal of each kind may bring the commit forward. Later ones are left for the next commit.
	requested := w.commitRequested
	blockAdded := w.blockAdded
	for {
		var interval time.Duration
		select {
		case <-ctx.Done():
			return false
		case <-timer.C:
			return true
		case <-requested:
			requested = nil
			interval = minCommitInterval
		case <-blockAdded:
			blockAdded = nil
			interval = blockCommitInterval
		}

		delay := max(commitDelay, interval-time.Since(lastCommit))
		if delay < time.Until(deadline) {
			deadline = time.Now().Add(delay)
			timer.Reset(delay)
		}
	}
}

// ScheduleCommit requests a commit without waiting for it. Several requests may be served by one commit.
func (w *Writer) ScheduleCommit() { w.commitRequested.Notify() }

// ScheduleBlockCommit is like ScheduleCommit, for automatic blocks and scores. It allows a longer delay after a recent
// commit, because these are already in effect and an attack causes many.
func (w *Writer) ScheduleBlockCommit() { w.blockAdded.Notify() }

// WritePriority schedules an entry to be written in a small transaction of its own, like a manual change. On a full
// disk, a small transaction may still fit into the file's free pages when the queued batches do not. WritePriority does
// not wait for the write.
func (w *Writer) WritePriority(e block.Entry) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.priorityEntries = append(w.priorityEntries, e)
	w.ScheduleCommit()
}

// commitPriority writes the block entries that must be saved ahead of the queued batches; see WritePriority. After an
// error, the next call retries them.
func (w *Writer) commitPriority() {
	w.mu.Lock()
	entries := w.priorityEntries
	w.mu.Unlock()

	if len(entries) == 0 {
		return
	}
	if err := w.write(&Batch{Entries: entries}); err != nil {
		return // the next batch also contains the entries and reports the error
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.priorityEntries = w.priorityEntries[len(entries):]
}

// WaitForDisk applies backpressure to the log reader. If many changes have accumulated, it queues them as a batch and
// waits while the queue is full. It does not wait while writes fail or hang, so that the agent keeps working without
// the disk.
func (w *Writer) WaitForDisk(ctx context.Context) {
	if w.scores.Unsaved() < batchSize {
		return
	}
	if w.isQueueFull() {
		w.scoresOmitted.Store(true)
	} else {
		w.QueueBatch()
	}

	// While the queue has plenty of room, let more batches collect, so that they share a transaction.
	if !w.queueReaches(maxQueuedBatches/2, maxQueuedBytes/2) {
		w.ScheduleBlockCommit()
		return
	}

	for {
		w.ScheduleCommit()
		timeout := maxBackpressure - w.file.commitDuration()
		if !w.isQueueFull() || timeout <= 0 || w.writeError() != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-w.queueShrank:
		case <-time.After(timeout):
		}
	}
}

// appendPending appends records to a list of unwritten ones. If the list grows too long, it drops the oldest.
func appendPending[T any](list []T, records ...T) []T {
	list = append(list, records...)
	if len(list) > maxPendingRecords+maxPendingRecords/4 {
		return slices.Clone(list[len(list)-maxPendingRecords:])
	}
	return list
}

// QueueBatch collects the changes since its last call into a batch and adds the batch to the queue.
func (w *Writer) QueueBatch() {
	w.linesMu.Lock()
	defer w.linesMu.Unlock()
	w.changesMu.Lock()
	defer w.changesMu.Unlock()

	// Count the resets before collecting the scores, so that enqueue can tell whether the scores reflect all of them.
	resets := w.countScoreResetRecords()
	saved := Batch{isBacklog: w.scoresOmitted.Load()}
	for _, save := range w.savers {
		w.opts.Panics.Guard(savePanicLabel, func() { save(saved.Put) })
	}
	if w.scores != nil {
		w.scores.SaveChanges(&saved, time.Now())
	}

	w.enqueue(&saved, resets)
}

// savePanicLabel is the name under which the agent's status reports a panic in a component's save function.
const savePanicLabel = "state record"

// enqueue completes the current batch with the saved state of the components, and adds it to the queue. resets is the
// number of records of score resets before that state was collected.
func (w *Writer) enqueue(saved *Batch, resets int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	batch := w.batch
	w.batch = Batch{}
	batch.Audit = append(batch.Audit, w.peerChanges.Audit...)
	w.peerChanges = Batch{}
	batch.AddEntries(w.opts.Table.DrainInParts())
	batch.Extra = mergeMaps(batch.Extra, saved.Extra)
	batch.ScoreRecords = saved.ScoreRecords
	batch.SecondaryScores = saved.SecondaryScores
	batch.OmitsScores = saved.OmitsScores
	w.scoresOmitted.Store(batch.OmitsScores)

	// Once the reset scores are saved, the next agent need not repeat the resets.
	if !batch.OmitsScores {
		w.scoreResets.deleteOldest(resets, &batch)
	}

	now := w.opts.Table.TrustedNow(time.Now())
	if batch.Empty() && now.Sub(w.savedClock) < maxSavedClockAge {
		return
	}
	batch.Put(clockKey, encodeTime(now))
	w.savedClock = now
	w.pushInPartsLocked(&batch)
}

// Commit writes all changes so far. If it fails, the next commit retries them. On a slow disk, it leaves the scores
// that it cannot write within maxCatchUpTime to a later commit.
func (w *Writer) Commit() error {
	for start := time.Now(); time.Since(start) < maxCatchUpTime; {
		if done, err := w.commitOnce(); done || err != nil {
			return err
		}
	}
	w.log.Warn("the disk is slow, so the latest scores of some clients are not saved yet")
	return nil
}

// commitOnce queues one batch and writes the queue. It reports whether that has included all changes.
func (w *Writer) commitOnce() (done bool, err error) {
	w.commitMu.Lock()
	defer w.commitMu.Unlock()

	w.commitPriority()
	if w.isQueueFull() { // the queue must not grow while the disk is full, which may last for days
		if err := w.writeQueue(); err != nil {
			return false, err
		}
	}

	w.QueueBatch()

	// Check this before the write. The log reader may queue the omitted scores later, and writeQueue may leave those.
	hasQueuedAll := !w.scoresOmitted.Load()
	return hasQueuedAll, w.writeQueue()
}

// writeQueue writes the queued batches. The caller must hold commitMu.
//
// Batches that are queued during the last transaction wait for the next commit. If they were written at once, a fast
// log reader would cause an unbroken series of small transactions, which change the same pages again and again.
func (w *Writer) writeQueue() error {
	for {
		w.mu.Lock()
		batch, batchCount := w.mergeQueueHeadLocked()
		isLast := batchCount == len(w.queue)
		w.mu.Unlock()

		// Even the write of an empty batch detects whether the file still exists.
		start := time.Now()
		err := w.write(batch)
		took := time.Since(start)

		w.mu.Lock()
		w.lastErr = err
		if err == nil {
			w.recordCommitTime(countRecords(batch), took)
			w.queue = slices.Delete(w.queue, 0, batchCount)
		}
		w.mu.Unlock()

		w.queueShrank.Notify()
		if err != nil || isLast {
			return err
		}
	}
}

// recordCommitTime updates the estimates that determine how many batches are merged.
func (w *Writer) recordCommitTime(records int, took time.Duration) {
	if records == 0 {
		return
	}
	perRecord := took / time.Duration(records)
	w.timePerRecord = (3*w.timePerRecord + perRecord) / 4 // moving average

	if records <= 3*batchSize { // at most about one full batch
		w.smallCommitTime = took
	}
}

// mergeQueueHeadLocked merges as many batches from the head of the queue as can be written in targetCommitTime. It
// returns the merged batch and the number of batches in it. They stay queued, because readers search the queue for
// unwritten data.
func (w *Writer) mergeQueueHeadLocked() (*Batch, int) {
	// On a disk on which even a small transaction misses the target, most of the time does not depend on the size, so
	// smaller transactions would gain nothing.
	target := max(targetCommitTime, 2*w.smallCommitTime)
	var batchCount, records, keys int

	for batchCount < len(w.queue) {
		// Fetch the next part of a large set of entries, and queue it ahead of the remainder; see Batch.AddEntries.
		if moreEntries := w.queue[batchCount].moreEntries; moreEntries != nil {
			part := moreEntries(batchSize)
			if len(part) == 0 {
				w.queue = slices.Delete(w.queue, batchCount, batchCount+1)
				continue
			}
			w.queue = slices.Insert(w.queue, batchCount, &Batch{Entries: part})
		}

		next := w.queue[batchCount]
		records += countRecords(next)
		keys += len(next.ScoreRecords) + len(next.SecondaryScores) + len(next.Evidence)
		expectedTime := time.Duration(records) * w.timePerRecord
		isTooLarge := expectedTime > target || records > maxMergedRecords || keys > maxMergedKeys
		if batchCount > 0 && isTooLarge { // the first batch is taken whatever its size
			break
		}
		batchCount++
	}

	if batchCount == 1 {
		return w.queue[0], 1
	}
	return mergeBatches(w.queue[:batchCount]), batchCount
}

func countRecords(b *Batch) int {
	return len(b.Entries) + len(b.ScoreRecords) + len(b.SecondaryScores) + len(b.Evidence) +
		len(b.Audit) + len(b.Checkpoints) + len(b.Extra)
}

// mergeBatches returns a new batch with the combined content of the given ones.
func mergeBatches(list []*Batch) *Batch {
	var entries, audit int
	for _, b := range list {
		entries += len(b.Entries)
		audit += len(b.Audit)
	}

	merged := Batch{Entries: make([]block.Entry, 0, entries), Audit: make([]Audit, 0, audit)}
	for _, b := range list {
		merged.Entries = append(merged.Entries, b.Entries...)
		merged.Audit = append(merged.Audit, b.Audit...)
		merged.ScoreRecords = mergeMaps(merged.ScoreRecords, b.ScoreRecords)
		merged.SecondaryScores = mergeMaps(merged.SecondaryScores, b.SecondaryScores)
		merged.Checkpoints = mergeMaps(merged.Checkpoints, b.Checkpoints)
		merged.Extra = mergeMaps(merged.Extra, b.Extra)
		merged.Evidence = mergeMaps(merged.Evidence, b.Evidence)
	}
	return &merged
}

// mergeMaps returns the union of both maps, in which the values of newer take precedence. It may modify older.
func mergeMaps[K comparable](older, newer map[K][]byte) map[K][]byte {
	if older == nil {
		return maps.Clone(newer)
	}
	maps.Copy(older, newer)
	return older
}

// write commits a batch. If the file has been damaged, write first repairs it and stores all entries again.
func (w *Writer) write(batch *Batch) error {
	err := w.file.Commit(batch)
	if !errors.Is(err, ErrDamaged) {
		return err
	}

	repaired, quarantined, err := w.file.Repair(time.Now())
	if err != nil {
		return err
	}
	if repaired {
		text := "the state file was removed, replaced or read-only; " +
			"the current file has all blocks, but evidence and history may be missing"
		if quarantined != "" {
			text = "the state file was corrupt and has been moved to " + quarantined + "; " +
				w.file.lossSummary + "; no blocks were lost"
		}
		w.warnings.WarnEvent("state", text, nil)
		if err := w.rewriteAll(); err != nil {
			return err
		}
	}
	return w.file.Commit(batch)
}

// rewriteAll fills a recreated state file with the records that are normally written only at startup and with all
// entries of the block table.
func (w *Writer) rewriteAll() error {
	var seed Batch
	seed.Put(seedKey, binary.BigEndian.AppendUint64(nil, w.seed))
	if err := w.file.Commit(&seed); err != nil {
		return err
	}

	for _, hook := range w.recreateHooks {
		var err error
		w.opts.Panics.Guard(savePanicLabel, func() { err = hook() })
		if err != nil {
			return err
		}
	}

	for from := uint32(0); ; {
		var batch Batch
		batch.Entries, from = w.opts.Table.Entries(from, 10*batchSize)
		if len(batch.Entries) == 0 {
			return nil
		}
		if err := w.file.Commit(&batch); err != nil {
			return err
		}
	}
}

// encodeTime encodes a time as Unix seconds for the state file. decodeTime reverses this and returns the zero time for
// invalid input.
func encodeTime(t time.Time) []byte { return binary.BigEndian.AppendUint64(nil, uint64(t.Unix())) }

func decodeTime(b []byte) (t time.Time) {
	if len(b) == 8 {
		t = time.Unix(int64(binary.BigEndian.Uint64(b)), 0)
	}
	return t
}
