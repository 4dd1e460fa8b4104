package task

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestEveryCallsFuncUntilContextIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer cancel()

		start := time.Now()
		var got []time.Duration
		Every(ctx, time.Second, func(now time.Time) { got = append(got, now.Sub(start)) })

		if want := []time.Duration{time.Second, 2 * time.Second, 3 * time.Second}; !slices.Equal(got, want) {
			t.Errorf("ticks at %v, want %v", got, want)
		}
	})
}

func TestConsumeReceivesUntilContextIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		values := make(chan int, 2)
		values <- 1
		values <- 2

		var got []int
		Consume(ctx, values, func(v int) { got = append(got, v) })

		if want := []int{1, 2}; !slices.Equal(got, want) {
			t.Errorf("Consume passed on %v, want %v", got, want)
		}
	})
}

// Jobs that start at different times all run on whole seconds, so the process wakes up only once a second.
func TestPeriodicJobsShareTicks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10500*time.Millisecond)
		defer cancel()

		var mu sync.Mutex
		var jobs sync.WaitGroup
		wakeups := map[int64]bool{}
		for _, interval := range []time.Duration{time.Second, 2 * time.Second, 5 * time.Second} {
			time.Sleep(123 * time.Millisecond) // start between two ticks
			jobs.Go(func() {
				Every(ctx, interval, func(now time.Time) {
					mu.Lock()
					defer mu.Unlock()
					wakeups[now.UnixNano()] = true
					if now.Nanosecond() != 0 {
						t.Errorf("tick at %v, want a whole second", now)
					}
				})
			})
		}
		jobs.Wait()

		if len(wakeups) != 10 {
			t.Errorf("got %d wake-ups in 10 seconds, want 10", len(wakeups))
		}
	})
}
