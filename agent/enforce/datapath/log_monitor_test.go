package datapath

import (
	"testing"
	"time"
)

func TestMailboxPortsAreWatchedAgainWhenTheirLogStops(t *testing.T) {
	var m logMonitor
	for _, step := range []struct {
		events uint64
		after  time.Duration
		want   bool
	}{
		{0, 0, true},
		{1, 0, false},
		{1, time.Minute, false},
		{1, mailboxPause, true},
		{2, time.Hour, false},
	} {
		if got := m.recordMailboxEvents(step.events, t0.Add(step.after)); got != step.want {
			t.Errorf("with %d events after %v, needsScan = %t, want %t", step.events, step.after, got, step.want)
		}
	}
}
