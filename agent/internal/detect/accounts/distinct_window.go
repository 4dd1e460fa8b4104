package accounts

import (
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A distinctWindow estimates the number of distinct values in a sliding time window, which consists of the current and
// the previous fixed-length period. Its exported fields can be stored as JSON.
type distinctWindow struct {
	Period   uint32                 `json:"number"` // number of the current period since the Unix epoch
	Current  sketch.DistinctCounter `json:"now"`
	Previous sketch.DistinctCounter `json:"old"`

	periodSeconds uint32 // length of a period in seconds
	count         int    // cached number of distinct values; valid only if countValid is set
	countValid    bool
}

func (w *distinctWindow) rotate(at uint32) {
	period := at / w.periodSeconds
	if period == w.Period {
		return
	}

	w.countValid = false
	switch {
	case period == w.Period+1:
		w.Previous = w.Current
		w.Current = sketch.DistinctCounter{}
		w.Period = period
	case period > w.Period || period+2 < w.Period: // time jumped forward, or the clock was set back
		w.Previous = sketch.DistinctCounter{}
		w.Current = sketch.DistinctCounter{}
		w.Period = period
	}
}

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

func (w *distinctWindow) has(hash uint64, at uint32) bool {
	w.rotate(at)
	return w.Current.Has(hash) || w.Previous.Has(hash)
}

func (w *distinctWindow) len(at uint32) int {
	w.rotate(at)
	if !w.countValid {
		both := w.Current.Union(&w.Previous)
		w.count = both.Len()
		w.countValid = true
	}
	return w.count
}
