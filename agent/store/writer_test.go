package store

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
)

// testWriter combines a Writer with fake Scores.
type testWriter struct {
	*Writer
	changed int // number of changed sources for the next batch
	written int // number of sources in earlier batches
}

func (w *testWriter) Unsaved() int { return w.changed }

func (w *testWriter) SaveChanges(b *Batch, _ time.Time) {
	for ; w.changed > 0; w.changed-- {
		b.Put(fmt.Sprint("source ", w.written), []byte("1"))
		w.written++
	}
}

func openTestWriter(t *testing.T) *testWriter {
	t.Helper()
	log := healthtest.Logger(t)
	w := new(testWriter)
	var err error
	w.Writer, _, err = OpenWriter(WriterOptions{
		Path:     filepath.Join(t.TempDir(), "state.db"),
		Node:     "test",
		Log:      log,
		Warnings: health.NewWarnings(log),
		Panics:   health.NewPanics(log),
		Table:    block.New(block.Options{Origin: "test"}),
		Publish:  func() {},
	})
	if err != nil {
		t.Fatal(err)
	}

	w.RegisterScores(w)
	t.Cleanup(func() { w.Close() })
	return w
}

// countOnDisk returns the number of source records in the state file.
func (w *testWriter) countOnDisk(t *testing.T) int {
	t.Helper()
	next := openTestWriter(t)
	next.file.Close()
	next.file = w.file
	discard := LoadFuncs{Entry: func(block.Entry) {}, BadEntry: func(err error) { t.Error(err) }}
	if _, err := next.Load(discard); err != nil {
		t.Fatal(err)
	}
	return len(next.TakePersistedValues("source "))
}

// The log reader blocks while the commit queue is full and continues once the queue has drained.
func TestLogReaderBlocksWhileCommitQueueIsFull(t *testing.T) {
	w := openTestWriter(t)
	const queuedBatches, fewChanges = maxQueuedBatches - 1, 10
	for range queuedBatches { // with one change each
		w.changed = 1
		w.QueueBatch()
	}

	synctest.Test(t, func(t *testing.T) {
		// The channels must belong to the synctest bubble.
		w.queueShrank = make(chan struct{}, 1)
		w.commitRequested = make(chan struct{}, 1)

		w.changed = fewChanges
		w.WaitForDisk(t.Context()) // with few changes, this does not wait even if the queue is full

		// One more batch fills the queue.
		w.changed += batchSize
		done := false
		go func() {
			w.WaitForDisk(t.Context())
			done = true
		}()
		synctest.Wait()
		if done {
			t.Fatal("WaitForDisk did not wait for the full queue")
		}

		if err := w.Commit(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if !done {
			t.Error("WaitForDisk still waits after the queue has drained")
		}
	})

	if got, want := w.countOnDisk(t), queuedBatches+fewChanges+batchSize; got != want {
		t.Errorf("%d changes were written, want %d", got, want)
	}
}

// failWrites makes every write fail until restore is called, by giving the writer a closed file.
func (w *testWriter) failWrites(t *testing.T) (restore func()) {
	t.Helper()
	closed := openTestWriter(t).file
	closed.Close()

	working := w.file
	w.file = closed
	return func() { w.file = working }
}

// Log reading continues while the disk cannot be written, and all changes are written once it recovers.
func TestWriterRetainsChangesWhileDiskFails(t *testing.T) {
	w := openTestWriter(t)
	restore := w.failWrites(t)

	for range 3 {
		w.changed = batchSize
		if err := w.Commit(); err == nil {
			t.Fatal("Commit to a closed file succeeded, want an error")
		}
		w.WaitForDisk(t.Context())
	}

	prefix := netip.MustParsePrefix("198.18.0.1/32")
	w.RecordManual("root", "block", prefix, "")
	if err := w.Sync(); err == nil {
		t.Error("Sync succeeded although the write failed")
	}

	restore()
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	if n := w.countOnDisk(t); n != 3*batchSize {
		t.Errorf("%d changes were written, want %d", n, 3*batchSize)
	}
	history, err := w.History(prefix, 10)
	if err != nil {
		t.Fatalf("History: %v", err)
	}
	if len(history) != 1 || time.Since(history[0].Time) > time.Minute {
		t.Errorf("History(%s) = %v, want one recent record", prefix, history)
	}
}

// An entry passed to WritePriority reaches the disk on its own.
func TestWritePriorityBypassesQueuedBatches(t *testing.T) {
	w := openTestWriter(t)
	applied, err := w.opts.Table.Apply(block.Entry{
		Prefix: netip.MustParsePrefix("192.0.2.7/32"),
		Kind:   block.Clear,
		Cause:  block.Dictionary,
		Hits:   1, // distinguishes a passed trial from a self-service unblock
	}, time.Now())
	if err != nil {
		t.Fatal(err)
	}

	w.WritePriority(applied.Entry)
	w.opts.Table = block.New(block.Options{}) // so that no regular batch has the entry
	if err := w.Commit(); err != nil {
		t.Fatalf("Commit: %v", err)
	}

	if len(w.priorityEntries) > 0 {
		t.Errorf("after Commit, %d priority entries are waiting, want none", len(w.priorityEntries))
	}
	stored := loadAll(t, w.file)
	if len(stored.entries) != 1 || stored.badEntries > 0 {
		t.Fatalf("the file has the entries %+v and %d invalid ones, want one entry", stored.entries, stored.badEntries)
	}
	if got := stored.entries[0]; got.Prefix != applied.Entry.Prefix || got.SelfService() {
		t.Errorf("stored entry = %+v, want %+v", got, applied.Entry)
	}
}
