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

	for age, want := range map[time.Duration]bool{0: false, 69 * time.Minute: false, 71 * time.Minute: true} {
		if got := at.IsStale(now.Add(-age).UTC().Round(0)); got != want {
			t.Errorf("IsStale(%v ago) = %t, want %t", age, got, want)
		}
	}

	if at.IsStale(time.Time{}) {
		t.Error("IsStale(zero time) = true, want false for a line without a timestamp")
	}
}
