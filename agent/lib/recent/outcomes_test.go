package recent

import (
	"testing"
	"time"
)

func TestOutcomesForgetsThePast(t *testing.T) {
	now := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	var o Outcomes
	o.Add(true, 100_000, now)
	for range outcomeWindow {
		o.Add(false, 1, now)
	}
	if !o.MostlyFails(20) {
		t.Error("after a run of failures, MostlyFails = false, want true")
	}

	o.Add(true, 1, now.Add(24*time.Hour))
	if o.MostlyFails(20) {
		t.Error("a day after the last failure, MostlyFails = true, want false")
	}
}
