package replay

import (
	"context"
	"runtime/debug"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/gctune"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// gcTuningInterval is the time between two adjustments of the collector.
const gcTuningInterval = 20 * time.Millisecond

// tuneGC keeps adapting the garbage collector to the size of the heap, and returns a function that undoes that.
func tuneGC() (restore func()) {
	original := debug.SetGCPercent(100)
	debug.SetGCPercent(original) // there is no other way to read it

	ctx, cancel := context.WithCancel(context.Background())
	var tuning sync.WaitGroup
	tuning.Go(func() {
		tuner := gctune.Tuner{Garbage: 8 << 20, MinPercent: 10, MaxPercent: 200}
		for tuner.Adjust(); task.Sleep(ctx, gcTuningInterval); {
			tuner.Adjust()
		}
	})

	return func() {
		cancel()
		tuning.Wait()
		debug.SetGCPercent(original)
	}
}
