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
