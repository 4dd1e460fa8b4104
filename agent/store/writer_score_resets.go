package store

import (
	"crypto/rand"
	"net/netip"
	"slices"
	"strings"
)

// An unblock resets the scores of its clients. Sync writes the unblock at once, but the scores only follow with a later
// batch. Sync therefore also writes the unblocked prefixes, so that the next agent can repeat the resets after a crash
// in between.
//
// Each transaction adds a record with its own prefixes, and leaves the earlier records as they are. The batch that
// saves the reset scores deletes the record.

// scoreResetKey starts the key of each record. A dot and a random text follow, except in the files of older releases.
const scoreResetKey = "reset"

func isScoreResetKey(name string) bool {
	return name == scoreResetKey || strings.HasPrefix(name, scoreResetKey+".")
}

// scoreResets holds the resets whose scores are in no batch yet.
type scoreResets struct {
	unwritten []netip.Prefix     // prefixes for the next record
	records   []scoreResetRecord // oldest first
}

type scoreResetRecord struct {
	key      string
	prefixes []netip.Prefix
}

// putNew moves the unwritten prefixes into a new record in the batch. The record is empty if there are none.
func (r *scoreResets) putNew(batch *Batch) scoreResetRecord {
	if len(r.unwritten) == 0 {
		return scoreResetRecord{}
	}

	record := scoreResetRecord{key: scoreResetKey + "." + rand.Text(), prefixes: r.unwritten}
	r.unwritten = nil
	batch.Put(record.key, FormatPrefixes(record.prefixes))
	return record
}

// add notes a record that is in the state file or in the next batch, unless it is empty.
func (r *scoreResets) add(record scoreResetRecord) {
	if record.key != "" {
		r.records = append(r.records, record)
	}
}

// deleteOldest makes the batch delete the first n records.
func (r *scoreResets) deleteOldest(n int, batch *Batch) {
	for _, record := range r.records[:n] {
		batch.Put(record.key, nil)
	}
	r.records = slices.Delete(r.records, 0, n)
}

// RecordScoreReset records that an unblock has reset the scores within the prefixes. Call it after the reset, and
// before Sync.
func (w *Writer) RecordScoreReset(prefixes ...netip.Prefix) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.scoreResets.unwritten = append(w.scoreResets.unwritten, prefixes...)
}

// PendingScoreResets returns the manually unblocked prefixes whose scores must be reset again, because the previous
// agent process exited before it had saved the reset scores.
func (w *Writer) PendingScoreResets() (prefixes []netip.Prefix) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, record := range w.scoreResets.records {
		prefixes = append(prefixes, record.prefixes...)
	}
	return append(prefixes, w.scoreResets.unwritten...)
}

func (w *Writer) countScoreResetRecords() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.scoreResets.records)
}
