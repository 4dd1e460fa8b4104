package retry

import (
	"errors"
	"fmt"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var start = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

func TestDelayDoublesUntilReset(t *testing.T) {
	b := Backoff{Min: time.Minute, Max: 5 * time.Minute}

	for i, want := range []time.Duration{time.Minute, 2 * time.Minute, 4 * time.Minute, b.Max, b.Max} {
		b.Fail(start)
		if got := b.Remaining(start); got != want {
			t.Errorf("Remaining after %d failures = %v, want %v", i+1, got, want)
		}
	}

	b.Reset()
	if got := b.Remaining(start); got > 0 {
		t.Errorf("Remaining after Reset = %v, want no wait", got)
	}

	b.Fail(start)
	if got := b.Remaining(start); got != b.Min {
		t.Errorf("Remaining after Reset and a failure = %v, want %v", got, b.Min)
	}
}

func TestWaitIsLimitedAfterClockIsSetBack(t *testing.T) {
	b := Backoff{Min: time.Minute, Max: time.Hour}
	b.Fail(start.AddDate(5, 0, 0)) // the clock is five years ahead, and is then corrected

	if got := b.Remaining(start); got != b.Max {
		t.Errorf("Remaining = %v, want %v", got, b.Max)
	}
	if got := b.Remaining(start.Add(b.Max)); got != 0 {
		t.Errorf("Remaining after that wait = %v, want 0", got)
	}
}

func TestIsPermanent(t *testing.T) {
	err := errors.New("unknown recipient")
	if IsPermanent(err) {
		t.Error("IsPermanent of a plain error = true, want false")
	}
	if !IsPermanent(fmt.Errorf("send: %w", Permanent(err))) {
		t.Error("IsPermanent of a wrapped permanent error = false, want true")
	}
}
