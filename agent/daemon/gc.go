package daemon

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
)

// A gcTuner makes the garbage collector run earlier while the heap is large. By default, the heap grows to twice its
// live size. A large heap consists mostly of scores and blocks, which have no pointers and are cheap to mark.
//
// A memory limit is unsuitable, because the collector would run constantly if the live heap exceeded it.
type gcTuner struct {
	percent int // the last value that was set
}

// adjust adapts the collector to the current heap, unless the operator has set GOGC.
func (g *gcTuner) adjust() {
	if os.Getenv("GOGC") != "" {
		return
	}

	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	percent := gcPercent(live[0].Value.Uint64())
	if percent != g.percent { // SetGCPercent stops all goroutines
		g.percent = percent
		debug.SetGCPercent(percent)
	}
}

// gcPercent returns the value of GOGC, from 20 to 100, that comes closest to allowing 32 MB of garbage. For example, it
// returns 100 up to 32 MB of live data, 50 at 64 MB, and 20 from 160 MB on.
func gcPercent(liveBytes uint64) int {
	const garbage = 32 << 20
	percent := 100 * garbage / max(liveBytes, garbage)
	return max(int(percent), 20)
}
