package store

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
)

// An idle writer commits every 5 s. A request or a new block is committed after 50 ms, but no sooner than 250 ms (for a
// request) or 1 s (for a block) after the previous commit.
func TestCommitSchedule(t *testing.T) {
	for _, tt := range []struct {
		name    string
		request func(w *Writer, elapsed time.Duration) // called every 10 ms
		want    []int64                                // times of the first commits, in milliseconds
	}{
		{
			name:    "idle",
			request: func(*Writer, time.Duration) {},
			want:    []int64{5000, 10_000},
		},
		{
			name:    "blocks",
			request: func(w *Writer, _ time.Duration) { w.ScheduleBlockCommit() },
			want:    []int64{50, 1050, 2050},
		},
		{
			name:    "requests",
			request: func(w *Writer, _ time.Duration) { w.ScheduleCommit() },
			want:    []int64{50, 300, 550},
		},
		{
			name: "a request among blocks",
			request: func(w *Writer, elapsed time.Duration) {
				w.ScheduleBlockCommit()
				if elapsed == 500*time.Millisecond {
					w.ScheduleCommit()
				}
			},
			want: []int64{50, 550, 1550},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			w := &Writer{commitRequested: wake.New(), blockAdded: wake.New()}
			start := time.Now()
			go func() {
				for ctx.Err() == nil {
					tt.request(w, time.Since(start))
					task.Sleep(ctx, 10*time.Millisecond)
				}
			}()

			var got []int64
			var last time.Time
			for len(got) < len(tt.want) && w.waitForCommit(ctx, last) {
				last = time.Now()
				got = append(got, last.Sub(start).Milliseconds())
			}
			cancel()

			if !slices.Equal(got, tt.want) {
				t.Errorf("%s: commits at %v, want %v", tt.name, got, tt.want)
			}
		})
	}
}

// The log reader requests an early commit only when the queue is half full.
func TestLogReaderLetsBatchesCollect(t *testing.T) {
	w := openTestWriter(t)
	for batches := 1; batches <= maxQueuedBatches/2; batches++ {
		w.changed = batchSize
		w.WaitForDisk(t.Context())

		isEarly := len(w.commitRequested) > 0
		if want := batches == maxQueuedBatches/2; isEarly != want {
			t.Fatalf("with %d batches, an early commit is requested: %t, want %t", batches, isEarly, want)
		}
		if len(w.blockAdded) == 0 {
			t.Fatalf("with %d batches, no commit is requested", batches)
		}
	}
}

// The log reader may queue the rest of a backlog during a transaction. Commit must write that batch too.
func TestCommitWritesScoresQueuedDuringItsTransaction(t *testing.T) {
	w := openTestWriter(t)
	w.RegisterScores(&backlog{scores: MaxTransactionRecords + 1})
	queueRest := sync.OnceFunc(w.QueueBatch)
	w.file.now = func() time.Time { // called at the start of a transaction
		queueRest()
		return time.Now()
	}

	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}

	stored := 0
	if err := w.LoadScores(func(_, _ []byte) { stored++ }, nil); err != nil {
		t.Fatal(err)
	}
	if want := MaxTransactionRecords + 1; stored != want {
		t.Errorf("the state file has %d scores after Commit, want %d", stored, want)
	}
}
