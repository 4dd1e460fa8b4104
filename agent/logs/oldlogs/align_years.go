package oldlogs

import (
	"slices"
	"time"
)

// alignYears chooses the year for timestamps that lack one, such as "Dec 30 12:00:00". The earliest line of all logs
// must fall in Options.Year, and later lines may fall in the next year. Before the call, each log's first timestamp has
// been placed in Options.Year. alignYears corrects that by moving the logs' RefTime.
//
// If the first timestamps have a gap of more than half a year, the logs span New Year, and the log after the gap is the
// oldest. For example, with the year 2026 and two logs that start on Jan 3 and Dec 27, the second one is older, and the
// first one starts in 2027.
func (r *reader) alignYears(logs []*cursor) {
	var firstTimes []time.Time
	for _, c := range logs {
		if c.firstTime.Year() == r.opts.Year {
			firstTimes = append(firstTimes, c.firstTime)
		}
	}
	if len(firstTimes) == 0 {
		return
	}

	// Find the timestamp that is really the earliest.
	slices.SortFunc(firstTimes, time.Time.Compare)
	earliest := firstTimes[0]
	for i := 1; i < len(firstTimes); i++ {
		const halfYear = 183 * 24 * time.Hour
		gap := firstTimes[i].Sub(firstTimes[i-1])
		if gap > halfYear {
			earliest = firstTimes[i]
		}
	}

	// The parser places timestamps without a year in a twelve-month window that ends one day after ref. Start that
	// window a day before the earliest timestamp, because log lines are not strictly in order.
	windowStart := earliest.AddDate(0, 0, -1)
	ref := windowStart.AddDate(1, 0, -1).Add(-time.Second)
	for _, c := range logs {
		if ref.After(c.RefTime) {
			c.RefTime = ref
			r.inspectHead(c)
		}
	}
}
