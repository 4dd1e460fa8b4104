package task

import (
	"context"
	"time"
)

// Every calls f with the time of each tick until ctx is done. The first call comes after one interval. As with a
// time.Ticker, ticks are dropped while f runs.
func Every(ctx context.Context, interval time.Duration, f func(now time.Time)) {
	t := time.NewTicker(interval)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-t.C:
			f(now)
		}
	}
}
