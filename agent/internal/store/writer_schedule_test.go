package store

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
)

func TestCommitSchedule(t *testing.T) {
	for _, tt := range []struct {
		name    string
		request func(w *Writer, elapsed time.Duration) // called every 10 ms
		want    []int64                                // times of the first commits, in milliseconds
	}{
		{"idle", func(*Writer, time.Duration) {}, []int64{5000, 10_000}},
		{"blocks", func(w *Writer, _ time.Duration) { w.ScheduleBlockCommit() }, []int64{50, 1050, 2050}},
		{"requests", func(w *Writer, _ time.Duration) { w.ScheduleCommit() }, []int64{50, 300, 550}},
		{"a request among blocks", func(w *Writer, elapsed time.Duration) {
			w.ScheduleBlockCommit()
			if elapsed == 500*time.Millisecond {
				w.ScheduleCommit()
			}
		}, []int64{50, 550, 1550}},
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
