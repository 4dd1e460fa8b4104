package task

import (
	"context"
	"time"
)

// Every calls f with the time of each tick (see TickAfter) until ctx is done. Ticks are dropped while f runs.
func Every(ctx context.Context, interval time.Duration, f func(now time.Time)) {
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-NextTick(interval):
			f(now)
		}
	}
}

// Consume calls f with each value that it receives from values, until ctx is done. The channel must not be closed.
func Consume[T any](ctx context.Context, values <-chan T, f func(T)) {
	for {
		select {
		case <-ctx.Done():
			return
		case v := <-values:
			f(v)
		}
	}
}

// TickAfter returns the first time after t at which the wall clock is a multiple of interval. Periodic jobs that run on
// these ticks share one wake-up of the process, which costs more CPU time than most of the jobs do. The result keeps
// the monotonic clock reading of t, so setting the clock does not postpone it.
func TickAfter(t time.Time, interval time.Duration) time.Time {
	sinceLastTick := t.Sub(t.Truncate(interval))
	return t.Add(interval - sinceLastTick)
}

// NextTick returns a channel that receives the time once, at the next tick (see TickAfter).
func NextTick(interval time.Duration) <-chan time.Time {
	return time.After(time.Until(TickAfter(time.Now(), interval)))
}

// Sleep waits for d or until ctx is done, and reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	return ctx.Err() == nil
}
