package store

import (
	"path/filepath"
	"strings"
	"testing"

	bolt "go.etcd.io/bbolt"
)

func TestQueueIsLimitedInBytes(t *testing.T) {
	const wantBatches = 4
	data := make([]byte, maxQueuedBytes/wantBatches)
	for name, add := range map[string]func(*testWriter){
		"evidence":        func(w *testWriter) { w.PutEvidence(testEntry(1).Prefix, data) },
		"audit record":    func(w *testWriter) { w.Audit(Audit{Detail: string(data)}) },
		"component state": func(w *testWriter) { w.Put("component", data) },
	} {
		t.Run(name, func(t *testing.T) {
			w := openTestWriter(t)
			defer w.hang()()

			for range 2 * wantBatches {
				add(w)
				w.changed += batchSize
				w.WaitForDisk(t.Context())
			}
			if got := len(w.queue); got != wantBatches {
				t.Errorf("%d batches are queued, want %d", got, wantBatches)
			}
		})
	}
}

// While the disk hangs, each record is either written later or discarded with a warning. Evidence is discarded first.
func TestRecordsAreWrittenLaterOrReported(t *testing.T) {
	const recordSize = 1 << 20
	data := strings.Repeat("x", recordSize-recordOverhead)
	for _, tt := range []struct {
		name                    string
		hangs                   bool
		blocks                  int
		wantEvidence, wantAudit int
		wantWarning             bool
	}{
		{name: "working disk", blocks: 5, wantEvidence: 5, wantAudit: 5},
		{name: "at the limit", hangs: true, blocks: 4, wantEvidence: 4, wantAudit: 4},
		{name: "too much evidence", hangs: true, blocks: 5, wantEvidence: 4, wantAudit: 5, wantWarning: true},
		{name: "too much of both", hangs: true, blocks: 20, wantEvidence: 4, wantAudit: 8, wantWarning: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := openTestWriter(t)
			resume := func() {}
			if tt.hangs {
				resume = w.hang()
			}

			for i := range tt.blocks {
				w.PutEvidence(testEntry(i).Prefix, []byte(data))
				w.Audit(Audit{Who: agentName, Detail: data})
			}
			resume()
			if err := w.Commit(); err != nil {
				t.Fatal(err)
			}

			wantBucketSize(t, w.file, bucketEvidence, tt.wantEvidence)
			wantBucketSize(t, w.file, auditBuckets[automaticAudit], tt.wantAudit)
			if got := w.warnings.All()["discarded"]; (got != "") != tt.wantWarning {
				t.Errorf("warning = %q, want one: %t", got, tt.wantWarning)
			}
		})
	}
}

func TestBacklogAfterHungDiskIsWrittenInSmallTransactions(t *testing.T) {
	const blocks = 2*maxMergedKeys + 1
	w := openTestWriter(t)
	w.RegisterScores(&backlog{scores: blocks})

	resume := w.hang()
	w.queue = []*Batch{{size: maxQueuedBytes}}
	w.BeginLines()
	for i := range blocks {
		w.PutEvidence(testEntry(i).Prefix, []byte("{}"))
		w.Audit(Audit{Who: agentName})
	}
	w.EndLines("log", []byte("end"))
	w.WaitForDisk(t.Context())
	resume()
	w.QueueBatch()

	for i, b := range w.queue {
		if got := max(len(b.Evidence), len(b.Audit), len(b.ScoreRecords)); got > partSize {
			t.Errorf("batch %d has %d records of one kind, want at most %d", i+1, got, partSize)
		}
		if b.Checkpoints != nil && i != len(w.queue)-1 {
			t.Errorf("the checkpoint is in batch %d of %d, want it in the last", i+1, len(w.queue))
		}
	}

	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	for _, bucket := range [][]byte{bucketEvidence, bucketBalances, auditBuckets[automaticAudit]} {
		wantBucketSize(t, w.file, bucket, blocks)
	}
}

func TestMergedBatchesChangeLimitedNumberOfKeys(t *testing.T) {
	w := openTestWriter(t)
	for i := range 2 * maxMergedKeys {
		w.PutEvidence(testEntry(i).Prefix, []byte("{}"))
	}
	w.QueueBatch()

	merged, _ := w.mergeQueueHeadLocked()
	if got := len(merged.Evidence); got != maxMergedKeys {
		t.Errorf("the merged batch has %d evidence records, want %d", got, maxMergedKeys)
	}
}

func TestCopyLimitsRecordsPerTransaction(t *testing.T) {
	dst, err := open(filepath.Join(t.TempDir(), "copy.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer dst.Close()

	copier := fileCopy{src: openTestWriter(t).file, dst: dst}
	err = copier.copyRecords(t.Context(), bucketExtra, func(_ *bolt.Bucket, add func(k, v []byte) bool) bool {
		for i := range uint64(2 * partSize) {
			add(seqKey(i), []byte{1})
		}
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	wantBucketSize(t, dst, bucketExtra, partSize)
}

func wantBucketSize(t *testing.T, s *Store, bucket []byte, want int) {
	t.Helper()
	got := 0
	err := s.view(func(tx *bolt.Tx) error {
		visitRecords(tx, bucket, func(_, _ []byte) { got++ })
		return nil
	})
	if err != nil || got != want {
		t.Errorf("bucket %s has %d records (error %v), want %d", bucket, got, err, want)
	}
}
