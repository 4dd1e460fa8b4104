package oldlogs

import (
	"slices"
	"time"
)

// alignYears chooses the year for timestamps that lack one, so that the earliest line falls in the year given as
// Year and later lines can fall in the next year. It does so by setting each log's RefTime field. Before the call,
// every log's first timestamp is assumed to be in the given year.
//
// If the logs' first timestamps have a gap of more than half a year, the logs span New Year, and the log after the gap
// is the oldest.
func (r *reader) alignYears(logs []*cursor) {
	var firsts []time.Time
	for _, c := range logs {
		if c.firstTime.Year() == r.opts.Year {
			firsts = append(firsts, c.firstTime)
		}
	}
	if len(firsts) == 0 {
		return
	}

	slices.SortFunc(firsts, time.Time.Compare)
	start := firsts[0]
	for i, at := range firsts[1:] {
		const halfYear = 183 * 24 * time.Hour
		if at.Sub(firsts[i]) > halfYear {
			start = at
		}
	}

	// The parser places timestamps without a year in a twelve-month window that ends one day after ref. Start that
	// window a day before the earliest timestamp, because log lines are not strictly in order.
	start = start.AddDate(0, 0, -1)
	ref := start.AddDate(1, 0, -1).Add(-time.Second)
	for _, c := range logs {
		if ref.After(c.RefTime) {
			c.RefTime = ref
			r.inspectHead(c)
		}
	}
}
