package store

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/diskio"
)

// hang simulates a commit that has been blocked for StallTimeout.
func (w *testWriter) hang() (resume func()) {
	unlock := w.file.lockCommits()
	start := time.Now().Add(-StallTimeout)
	w.file.commitStart.Store(&start)
	return unlock
}

func (w *testWriter) unsavedWarning() string {
	warnings := map[string]string{}
	w.Status(new(control.Status), warnings)
	return warnings["unsaved"]
}

func TestSyncWaitsForDiskUntilStallTimeout(t *testing.T) {
	for delay, wantSaved := range map[time.Duration]bool{StallTimeout - time.Second: true, time.Hour: false} {
		synctest.Test(t, func(t *testing.T) {
			w := openTestWriter(t)
			w.file.now = func() time.Time {
				time.Sleep(delay)
				return t0
			} // called within each commit
			start := time.Now()
			err := w.Sync(testEntry(1))
			if waited := time.Since(start); (err == nil) != wantSaved || waited != min(delay, StallTimeout) {
				t.Errorf("a write of %s: Sync returned %v after %s", delay, err, waited)
			}
			time.Sleep(delay)
		})
	}
}

func TestCommandsReturnAndAreSavedLaterWhileDiskHangs(t *testing.T) {
	w := openTestWriter(t)
	p := testEntry(1).Prefix
	resume := w.hang()
	for i := range 3 {
		w.RecordManual("root", "block", p, "")
		if err := w.Sync(testEntry(i)); err == nil || !strings.Contains(err.Error(), "was applied but could not be saved to the state file: the disk is not responding") {
			t.Errorf("Sync: %v", err)
		}
	}
	if err := w.SyncAll(); err == nil {
		t.Error("SyncAll succeeded")
	}
	if h, err := w.History(p, 10); len(h) != 3 || !errors.Is(err, diskio.ErrStalled) {
		t.Errorf("history: %v, %v", h, err)
	}
	if text := w.unsavedWarning(); !strings.Contains(text, "the disk is not responding") {
		t.Errorf("warning: %q", text)
	}
	resume()
	if err := w.StartSync().Wait(time.Minute); err != nil {
		t.Fatal(err)
	}
	if n, text := len(loadAll(t, w.file).entries), w.unsavedWarning(); n != 3 || text != "" {
		t.Errorf("after the disk has recovered: %d entries, warning %q", n, text)
	}
}

func TestLogReadingContinuesWithBoundedQueueWhileDiskHangs(t *testing.T) {
	w := openTestWriter(t)
	resume := w.hang()
	const batches = maxQueuedBatches + 5
	for range batches {
		w.changed += batchSize
		w.WaitForDisk(t.Context())
	}
	for i := range 2 * maxPendingRecords {
		w.PutEvidence(netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}), 32), []byte("{}"))
		w.Audit(Audit{})
	}
	if len(w.queue) != maxQueuedBatches || len(w.batch.Evidence) != maxPendingEvidence || len(w.batch.Audit) >= 2*maxPendingRecords {
		t.Errorf("%d batches, %d evidence records and %d audit records are in memory", len(w.queue), len(w.batch.Evidence), len(w.batch.Audit))
	}
	w.batch = Batch{} // writing those records would only slow the test down
	resume()
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	if n := w.countOnDisk(t); n != batches*batchSize {
		t.Errorf("%d of %d changes were written", n, batches*batchSize)
	}
}

func TestOnlyOneReadWaitsForHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := openTestWriter(t)
		disk := make(chan struct{})
		start := time.Now()
		read := func() (int, error) {
			<-disk
			return 1, nil
		}
		for range 3 {
			if _, err := readFile(w.Writer, read); !errors.Is(err, diskio.ErrStalled) || time.Since(start) != readTimeout {
				t.Errorf("%v after %s", err, time.Since(start))
			}
		}
		close(disk)
		synctest.Wait()
		if v, err := readFile(w.Writer, read); v != 1 || err != nil {
			t.Errorf("after the disk has recovered: %d, %v", v, err)
		}
	})
}

func TestSyncSavesMoreEntriesThanQueueLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: it writes a large state file")
	}
	w := openTestWriter(t)
	entries := make([]block.Entry, maxPendingRecords+maxPendingRecords/4+1)
	for i := range entries {
		entries[i] = testEntry(i)
	}
	if err := w.StartSync(entries...).Wait(time.Minute); err != nil {
		t.Fatal(err)
	}
	if n := len(loadAll(t, w.file).entries); n != len(entries) {
		t.Errorf("%d of %d entries were saved", n, len(entries))
	}
}
