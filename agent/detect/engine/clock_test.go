package engine

import (
	"testing"
	"time"
)

// TestEventsLongBeforeFirstStartAreStale checks that only events from more than ten minutes before the agent's first
// start are stale, whenever they are read.
func TestEventsLongBeforeFirstStartAreStale(t *testing.T) {
	t.Parallel()
	now := time.Now()
	at := Clock{Now: now, FirstStart: now.Add(-time.Hour)}

	// The agent first started 60 minutes ago, so the limit is an age of 70 minutes.
	for age, want := range map[time.Duration]bool{0: false, 69 * time.Minute: false, 71 * time.Minute: true} {
		loggedAt := now.Add(-age).UTC().Round(0) // without a monotonic reading, like a parsed timestamp
		if got := at.IsStale(loggedAt); got != want {
			t.Errorf("IsStale(%v ago) = %t, want %t", age, got, want)
		}
	}

	if at.IsStale(time.Time{}) {
		t.Error("IsStale(zero time) = true, want false for a line without a timestamp")
	}
}

func TestLineTimeFollowsTrustedClock(t *testing.T) {
	const hour, minute = time.Hour, time.Minute
	trusted := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

	// All times are relative to the trusted clock.
	for name, tt := range map[string]struct{ system, stamped, want time.Duration }{
		"old line":                {stamped: -hour, want: -hour},
		"small skew":              {stamped: maxLineSkew, want: maxLineSkew},
		"line in the future":      {stamped: hour, want: 0},
		"before a jump forward":   {system: 3 * hour, stamped: -minute, want: -minute},
		"after a jump forward":    {system: 3 * hour, stamped: 3*hour - minute, want: -minute},
		"before a jump back":      {system: -3 * hour, stamped: -minute, want: -minute},
		"after a jump back":       {system: -3 * hour, stamped: -3*hour - minute, want: -minute},
		"ahead of a fast clock":   {system: 3 * hour, stamped: 5 * hour, want: 0},
		"far ahead of a slow one": {system: -3 * hour, stamped: hour, want: 0},
	} {
		at := Clock{Now: trusted.Add(tt.system), Offset: -tt.system}
		if got := at.LineTime(trusted.Add(tt.stamped)).Sub(trusted); got != tt.want {
			t.Errorf("%s: the line's time is %v, want %v", name, got, tt.want)
		}
		if got := at.LineTime(time.Time{}); !got.IsZero() {
			t.Errorf("%s: a line without a timestamp gets %v, want the zero time", name, got)
		}
	}
}
