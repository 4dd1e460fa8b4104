package store

import (
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/health"
)

// writer is a Writer and its Source.
type writer struct {
	*Writer
	changed int // sources that the next batch will have
	written int // sources in earlier batches
}

func (w *writer) BetweenBatches(f func()) { f() }
func (w *writer) Unsaved() int            { return w.changed }

func (w *writer) WithChanges(f func(func(*Batch))) {
	f(func(b *Batch) {
		for ; w.changed > 0; w.changed-- {
			b.Put(fmt.Sprint("source ", w.written), []byte("1"))
			w.written++
		}
	})
}

func openTestWriter(t *testing.T) *writer {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	w := new(writer)
	var err error
	w.Writer, _, err = OpenWriter(WriterOptions{
		Path: filepath.Join(t.TempDir(), "state.db"), Node: "test", Log: log, Warnings: health.NewWarnings(log),
		Panics: health.NewPanics(log), Table: block.New(block.Options{Origin: "test"}),
		Source: func() Source { return w }, Publish: func() {},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.Close() })
	return w
}

// onDisk counts the changes that the state file has.
func (w *writer) onDisk(t *testing.T) int {
	t.Helper()
	next := openTestWriter(t)
	next.file.Close()
	next.file = w.file
	if _, err := next.Load(State{Entry: func(block.Entry) {}, BadEntry: func(err error) { t.Error(err) }}); err != nil {
		t.Fatal(err)
	}
	return len(next.SavedWith("source "))
}

// TestReaderWaitsForDisk: many offences are read only as fast as they can be written. When there is room again, reading continues.
func TestReaderWaitsForDisk(t *testing.T) {
	w := openTestWriter(t)
	for range maxQueue - 1 {
		w.changed = 1
		w.Cut()
	}
	synctest.Test(t, func(t *testing.T) {
		w.room, w.kick = make(chan struct{}, 1), make(chan struct{}, 1) // of this bubble
		w.changed = 10
		w.WaitForDisk(t.Context()) // after few changes it does not wait, however full the queue is
		w.changed += cutSize
		done := false
		go func() { w.WaitForDisk(t.Context()); done = true }()
		synctest.Wait()
		if done {
			t.Fatal("it did not wait")
		}
		if err := w.Commit(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if !done {
			t.Error("it waits on when there is room")
		}
	})
	if n := w.onDisk(t); n != maxQueue-1+cutSize+10 {
		t.Errorf("%d changes were written", n)
	}
}

// TestDeadDisk: if the disk cannot be written, reading continues. When it works again, everything is written.
func TestDeadDisk(t *testing.T) {
	w, dead := openTestWriter(t), openTestWriter(t)
	good := w.file
	dead.file.Close()
	w.file = dead.file // every write fails
	for range 3 {
		w.changed = cutSize
		if err := w.Commit(); err == nil {
			t.Fatal("a closed file was written")
		}
		w.WaitForDisk(t.Context())
	}
	w.ByHand("root", "block", netip.MustParsePrefix("198.18.0.1/32"), "")
	if err := w.Sync(); err == nil {
		t.Error("a person is told that it is on disk")
	}
	w.file = good
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}
	if n := w.onDisk(t); n != 3*cutSize {
		t.Errorf("%d changes were written", n)
	}
	if h, err := w.History(netip.MustParsePrefix("198.18.0.1/32"), 10); err != nil || len(h) != 1 || time.Since(h[0].Time) > time.Minute {
		t.Errorf("the audit trail has %v, %v", h, err)
	}
}

// An entry of WriteFirst reaches the disk without the queued batches, which this test's Changes never adds it to.
func TestWriteFirst(t *testing.T) {
	w := openTestWriter(t)
	r, err := w.o.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix("192.0.2.7/32"), Kind: block.Clear, Cause: block.Dictionary, Hits: 1}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	w.WriteFirst(r.Entry)
	if err := w.Commit(); err != nil || len(w.first) > 0 {
		t.Fatalf("%v, %d entries still wait", err, len(w.first))
	}
	var stored []block.Entry
	_, err = w.Load(State{Entry: func(e block.Entry) { stored = append(stored, e) }, BadEntry: func(err error) { t.Error(err) }})
	if err != nil || len(stored) != 1 || stored[0].Prefix != r.Entry.Prefix || stored[0].SelfService() {
		t.Errorf("stored %+v, %v", stored, err)
	}
}
