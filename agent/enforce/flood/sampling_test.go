package flood

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/wake"
)

// Between two samples, only the line that reaches minActivityLines wakes the sampler.
func TestBusyLogSignalsOncePerSample(t *testing.T) {
	busy := wake.New()
	groups := PortGroups{{opts: &Options{IsOff: func() bool { return true }}, logIsBusy: busy}}
	now := time.Unix(1e9, 0)

	for range 2 {
		for lines := 1; lines <= 100; lines++ {
			groups.ObserveLines(1)
			signaled := len(busy) > 0
			if want := lines == minActivityLines; signaled != want {
				t.Fatalf("after %d lines: signaled = %t, want %t", lines, signaled, want)
			}
			if signaled {
				<-busy
			}
		}
		now = groups.sampleDue(t.Context(), now, nil)
	}

	groups.ObserveLines(500)
	if len(busy) == 0 {
		t.Error("a batch of 500 lines sent no signal, want one")
	}
}

// With postscreen, the MX ports are sampled so often that few lines arrive in between.
func TestSamplesOfOnePortGroupDoNotHideBusyLogFromTheOther(t *testing.T) {
	busy := wake.New()
	opts := &Options{IsOff: func() bool { return true }}
	now := time.Unix(1e9, 0)
	groups := PortGroups{
		{opts: opts, logIsBusy: busy},
		{opts: opts, logIsBusy: busy, schedule: sampleSchedule{next: now.Add(time.Hour)}},
	}

	for range minActivityLines {
		groups.ObserveLines(1)
		now = groups.sampleDue(t.Context(), now, nil)
	}

	if len(busy) == 0 {
		t.Errorf("%d lines sent no signal for the group that was not sampled, want one", minActivityLines)
	}
}

// While the server is idle, samples are aligned to the clock: to the next second or, if the log is busy, the next
// 100 ms. In a flood, they follow the last one after the interval of 100 or 200 ms.
func TestSampleSchedule(t *testing.T) {
	const ms = time.Millisecond
	second := time.Unix(1e9, 0)
	for _, tt := range []struct {
		name          string
		interval      time.Duration
		idle, busyLog bool
		want          time.Duration
	}{
		{name: "idle", interval: IdleInterval, idle: true, want: 1000 * ms},
		{name: "busy log", interval: IdleInterval, idle: true, busyLog: true, want: 100 * ms},
		{name: "suspected flood", interval: SuspectedFloodInterval, busyLog: true, want: 130 * ms},
		{name: "flood", interval: FloodInterval, busyLog: true, want: 230 * ms},
	} {
		var s sampleSchedule
		s.recordSample(second.Add(30*ms), tt.interval, tt.idle)
		if tt.busyLog {
			s.bringForward()
		}
		if got := s.next.Sub(second); got != tt.want {
			t.Errorf("%s: the sample after the one at 30 ms is at %v, want %v", tt.name, got, tt.want)
		}
	}
}
