package replay

import (
	"slices"
	"time"
)

// alignYears makes --year the year of the earliest line, so that logs can run across New Year. Until it is called, each
// log's first timestamp is in that year.
//
// Rotated logs are in order around the calendar. If their first lines leave a gap of more than half a year, the oldest
// log is the one after that gap.
func (r *replay) alignYears(logs []*logFile) {
	var firsts []time.Time
	for _, l := range logs {
		if l.firstTime.Year() == r.opts.year {
			firsts = append(firsts, l.firstTime)
		}
	}
	if len(firsts) == 0 {
		return
	}
	slices.SortFunc(firsts, time.Time.Compare)
	start := firsts[0]
	for i, at := range firsts[1:] {
		if at.Sub(firsts[i]) > 183*24*time.Hour {
			start = at
		}
	}
	// Lines are not strictly in order, so the twelve months begin a day early. The parser accepts timestamps up to a
	// day after the reference.
	start = start.AddDate(0, 0, -1)
	ref := start.AddDate(1, 0, -1).Add(-time.Second)
	for _, l := range logs {
		if ref.After(l.refTime) {
			l.refTime = ref
			l.readHead(r.parser, true)
		}
	}
}
