package pipeline

import (
	"testing"
	"time"
)

// TestClockStaleAtFirstStart: at the first start, only what is older than the agent by ten minutes leads to no block, whenever the line is read.
func TestClockStaleAtFirstStart(t *testing.T) {
	t.Parallel()
	now := time.Now()
	p := &Pipeline{o: Options{Loaded: &Loaded{firstStart: true}, Started: now.Add(-time.Hour)}}
	at := p.clock(now)
	for age, want := range map[time.Duration]bool{0: false, 69 * time.Minute: false, 71 * time.Minute: true} {
		if got := at.Stale(now.Add(-age).UTC().Round(0)); got != want {
			t.Errorf("%s: %v", age, got)
		}
	}
	if at.Stale(time.Time{}) {
		t.Error("a line without a time is old")
	}
}
