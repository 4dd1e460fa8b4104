package cluster

import (
	"testing"
	"time"
)

func TestWarningAboutCounterEndsAfterADay(t *testing.T) {
	var counter watchedCounter
	for _, tt := range []struct {
		hour  int
		value uint64
		want  bool
	}{{0, 0, false}, {1, 2, true}, {24, 2, true}, {25, 2, false}, {26, 3, true}} {
		now := time.Date(2027, 1, 1, tt.hour, 0, 0, 0, time.UTC)
		if got := counter.hasGrownRecently(tt.value, now); got != tt.want {
			t.Errorf("at hour %d with the value %d: got %t, want %t", tt.hour, tt.value, got, tt.want)
		}
	}
}
