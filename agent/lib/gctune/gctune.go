// Package gctune makes the garbage collector run earlier while the heap is large. By default, the heap grows to twice
// its live size. A large heap consists mostly of scores and blocks, which have no pointers and are cheap to mark.
//
// A memory limit is unsuitable, because the collector would run constantly if the live heap exceeded it.
package gctune

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
)

// A Tuner sets GOGC to the value that comes closest to allowing a fixed amount of garbage.
type Tuner struct {
	Garbage                uint64 // bytes by which the heap may exceed its live size
	MinPercent, MaxPercent int    // bounds of GOGC; the lower one limits the time that is spent on marking

	percent int // the last value that was set
}

// Adjust adapts the collector to the current heap, unless the operator has set GOGC.
func (t *Tuner) Adjust() {
	if os.Getenv("GOGC") != "" {
		return
	}

	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	percent := t.percentFor(live[0].Value.Uint64())
	if percent != t.percent { // SetGCPercent stops all goroutines
		t.percent = percent
		debug.SetGCPercent(percent)
	}
}

func (t *Tuner) percentFor(liveBytes uint64) int {
	percent := min(100*t.Garbage/max(liveBytes, 1), uint64(t.MaxPercent))
	return max(int(percent), t.MinPercent)
}
