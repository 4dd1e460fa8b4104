package accounts

import (
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// A distinctWindow estimates the number of distinct values in a sliding time window, which consists of the current and
// the previous fixed-length period. Its exported fields can be stored as JSON.
//
// With a period of 30 minutes, for example, the window at 10:40 covers the time since 10:00. At 11:00 the values from
// before 10:30 are dropped.
type distinctWindow struct {
	Period   uint32                 `json:"number"` // number of the current period since the Unix epoch
	Current  sketch.DistinctCounter `json:"now"`
	Previous sketch.DistinctCounter `json:"old"`

	periodSeconds uint32 // length of a period in seconds
	count         int    // cached number of distinct values; valid only if countValid is set
	countValid    bool
}

// rotate moves the window to the period that contains the Unix time at. A time up to two periods in the past is taken
// for a late log line and leaves the window where it is.
func (w *distinctWindow) rotate(at uint32) {
	period := at / w.periodSeconds
	if period == w.Period {
		return
	}

	w.countValid = false
	isLateLine := period < w.Period && period+2 >= w.Period
	if isLateLine {
		return
	}

	if period == w.Period+1 {
		w.Previous = w.Current
	} else { // time jumped forward, or the clock was set back
		w.Previous = sketch.DistinctCounter{}
	}
	w.Current = sketch.DistinctCounter{}
	w.Period = period
}

// add counts a value, given by its hash. A late value goes into the previous period.
func (w *distinctWindow) add(hash uint64, at uint32) {
	w.rotate(at)

	counter := &w.Current
	if at/w.periodSeconds != w.Period {
		counter = &w.Previous
	}
	if !counter.Has(hash) {
		counter.Add(hash)
		w.countValid = false
	}
}

// has reports whether the window probably contains the value.
func (w *distinctWindow) has(hash uint64, at uint32) bool {
	w.rotate(at)
	return w.Current.Has(hash) || w.Previous.Has(hash)
}

// len returns the estimated number of distinct values in the window.
func (w *distinctWindow) len(at uint32) int {
	w.rotate(at)
	if !w.countValid {
		both := w.Current.Union(&w.Previous)
		w.count = both.Len()
		w.countValid = true
	}
	return w.count
}
