package store

import (
	"testing"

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
