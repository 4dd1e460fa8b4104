package replay

import (
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

const (
	// allowedGarbage is the number of bytes by which the heap may exceed its live size. Frequent collections are cheap,
	// because most of the large tables have no pointers.
	allowedGarbage = 8 << 20
	// gcTuningInterval is the time between two adjustments of the collector.
	gcTuningInterval = 20 * time.Millisecond
)

// tuneGC keeps adapting the garbage collector to the size of the heap, and returns a function that undoes that.
//
// A memory limit is unsuitable, because the collector would run constantly once the history or the blocks exceeded it.
func tuneGC() (restore func()) {
	percent := gcPercent(liveHeapSize())
	original := debug.SetGCPercent(percent)

	done := make(chan struct{})
	var tuner sync.WaitGroup
	tuner.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(gcTuningInterval):
			}

			wanted := gcPercent(liveHeapSize())
			if wanted != percent { // SetGCPercent stops all goroutines
				percent = wanted
				debug.SetGCPercent(percent)
			}
		}
	})

	return func() {
		close(done)
		tuner.Wait()
		debug.SetGCPercent(original)
	}
}

// liveHeapSize returns the number of bytes that were in use at the last collection.
func liveHeapSize() uint64 {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	return live[0].Value.Uint64()
}

// gcPercent returns the value of GOGC, from 10 to 200, that comes closest to allowedGarbage. The lower bound limits the
// time that is spent on marking a large heap.
func gcPercent(liveBytes uint64) int {
	percent := 100 * allowedGarbage / max(liveBytes, allowedGarbage/2)
	return max(int(percent), 10)
}
