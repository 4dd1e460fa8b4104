package store

import (
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"
)

// Batches that have waited for the disk are written in one transaction, in which the latest value of a key must win.
func TestLatestRecordWinsAmongQueuedBatches(t *testing.T) {
	w := openTestWriter(t)
	p := testEntry(1).Prefix
	for _, value := range []string{"old", "new"} {
		w.BeginLines()
		w.Put("component", []byte(value))
		w.PutEvidence(p, []byte(value))
		w.EndLines("log", []byte(value))
		w.QueueBatch()
	}
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}

	err := w.file.view(func(tx *bolt.Tx) error {
		for key, bucket := range map[string][]byte{
			"component": bucketExtra, p.String(): bucketEvidence, "log": bucketCheckpoints,
		} {
			if got := string(tx.Bucket(bucket).Get([]byte(key))); got != "new" {
				t.Errorf("%s in bucket %s = %q, want the latest value", key, bucket, got)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A log reader that is faster than the disk must not cause one transaction for each of its batches.
func TestBatchQueuedDuringCommitWaitsForTheNextOne(t *testing.T) {
	w := openTestWriter(t)
	queueBatch := func() {
		w.changed = 1
		w.QueueBatch()
	}

	transactions := 0
	w.file.now = func() time.Time { // called once for each transaction
		transactions++
		if transactions == 1 {
			queueBatch()
		}
		return t0
	}

	queueBatch()
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	if transactions != 1 {
		t.Fatalf("Commit made %d transactions, want 1", transactions)
	}

	w.file.now = time.Now
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	if got := w.countOnDisk(t); got != 2 {
		t.Errorf("%d changes were written by the next commit, want 2", got)
	}
}
