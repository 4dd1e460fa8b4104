package store

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/diskio"
)

// hang simulates a commit that has been blocked for StallTimeout.
func (w *testWriter) hang() (resume func()) {
	unlock := w.file.lockCommits()
	start := time.Now().Add(-StallTimeout)
	w.file.commitStart.Store(&start)
	return unlock
}

// unsavedWarning returns the status warning about changes that have not reached the disk, or "".
func (w *testWriter) unsavedWarning() string {
	warnings := map[string]string{}
	w.Status(new(control.Status), warnings)
	return warnings["unsaved"]
}

func TestSyncWaitsForDiskUntilStallTimeout(t *testing.T) {
	for _, tt := range []struct {
		writeTime time.Duration
		wantWait  time.Duration
		wantErr   bool
	}{
		{writeTime: StallTimeout - time.Second, wantWait: StallTimeout - time.Second, wantErr: false},
		{writeTime: time.Hour, wantWait: StallTimeout, wantErr: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := openTestWriter(t)
			w.file.now = func() time.Time { // called within each commit
				time.Sleep(tt.writeTime)
				return t0
			}

			start := time.Now()
			err := w.Sync(testEntry(1))
			waited := time.Since(start)

			if (err != nil) != tt.wantErr {
				t.Errorf("with a write of %s, Sync = %v, want an error: %t", tt.writeTime, err, tt.wantErr)
			}
			if waited != tt.wantWait {
				t.Errorf("with a write of %s, Sync waited %s, want %s", tt.writeTime, waited, tt.wantWait)
			}
			time.Sleep(tt.writeTime) // let the write finish
		})
	}
}

func TestCommandsReturnAndAreSavedLaterWhileDiskHangs(t *testing.T) {
	w := openTestWriter(t)
	p := testEntry(1).Prefix

	resume := w.hang()
	const wantText = "was applied but could not be saved to the state file: the disk is not responding"
	for i := range 3 {
		w.RecordManual("root", "block", p, "")
		if err := w.Sync(testEntry(i)); err == nil || !strings.Contains(err.Error(), wantText) {
			t.Errorf("Sync = %v, want an error that contains %q", err, wantText)
		}
	}
	if err := w.SyncAll(); err == nil {
		t.Error("SyncAll succeeded, want an error")
	}
	if got, err := w.History(p, 10); len(got) != 3 || !errors.Is(err, diskio.ErrStalled) {
		t.Errorf("History = %v, %v, want the 3 pending records and %v", got, err, diskio.ErrStalled)
	}
	if text := w.unsavedWarning(); !strings.Contains(text, "the disk is not responding") {
		t.Errorf("warning = %q, want one that says that the disk is not responding", text)
	}

	resume()
	if err := w.StartSync().Wait(time.Minute); err != nil {
		t.Fatal(err)
	}
	wantEntryCount(t, "after the disk has recovered", w.file, 3)
	if text := w.unsavedWarning(); text != "" {
		t.Errorf("after the disk has recovered, the warning is %q, want none", text)
	}
}

func TestLogReadingContinuesWithBoundedQueueWhileDiskHangs(t *testing.T) {
	w := openTestWriter(t)
	resume := w.hang()

	// Produce more batches than the writer may hold.
	const batches = maxQueuedBatches + 5
	for range batches {
		w.changed += batchSize
		w.WaitForDisk(t.Context())
	}

	if got := len(w.queue); got != maxQueuedBatches {
		t.Errorf("%d batches are queued, want %d", got, maxQueuedBatches)
	}

	resume()
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	if n := w.countOnDisk(t); n != batches*batchSize {
		t.Errorf("%d changes were written, want %d", n, batches*batchSize)
	}
}

// The first read from a hung disk waits for readTimeout. Further reads fail at once until the disk responds.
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
			if _, err := readFile(w.Writer, read); !errors.Is(err, diskio.ErrStalled) {
				t.Errorf("readFile = %v, want %v", err, diskio.ErrStalled)
			}
			if waited := time.Since(start); waited != readTimeout {
				t.Errorf("the reads have waited %s in total, want %s", waited, readTimeout)
			}
		}

		close(disk)
		synctest.Wait()
		if v, err := readFile(w.Writer, read); v != 1 || err != nil {
			t.Errorf("after the disk has recovered, readFile = %d, %v, want 1, nil", v, err)
		}
	})
}

func TestSyncSavesMoreEntriesThanQueueLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	w := openTestWriter(t)
	entries := make([]block.Entry, maxPendingRecords+maxPendingRecords/4+1)
	for i := range entries {
		entries[i] = testEntry(i)
	}

	if err := w.StartSync(entries...).Wait(time.Minute); err != nil {
		t.Fatal(err)
	}
	wantEntryCount(t, "after the sync", w.file, len(entries))
}
