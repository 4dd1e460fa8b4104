package probation

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

// maxDropRate is the number of dropped packets per second above which there is a packet flood. Trials are then
// suspended, because the filter examines no more than that for connection attempts.
const maxDropRate = 20_000

const (
	// maxFloodPause is the longest time below maxDropRate that counts as part of a packet flood, so that the status is
	// stable if the rate varies. It is longer than the interval at which alerts are collected.
	maxFloodPause = time.Minute

	// floodWarningDelay is the total duration of packet floods that causes a warning. The total is reset after the same
	// time without a flood.
	floodWarningDelay = 15 * time.Minute
)

// A DropMeter measures the filter's drop rate, and shows a packet flood in the status.
type DropMeter struct {
	Kernel      Kernel // not used before the first measurement
	GivesTrials bool

	mu         sync.Mutex
	drops      uint64 // the kernel's total of dropped packets at measuredAt
	measuredAt time.Time
	floodRate  float64 // the last rate above maxDropRate, measured at floodedAt
	floodedAt  time.Time
	floodTotal time.Duration // see floodWarningDelay
}

// Run measures the drop rate until ctx is canceled. It is for nodes without a Listener, which does that itself.
func (m *DropMeter) Run(ctx context.Context) {
	task.Every(ctx, time.Second, func(now time.Time) { m.measure(now) })
}

// measure reports whether the drop rate since the last call is above maxDropRate.
func (m *DropMeter) measure(now time.Time) bool {
	counters, err := m.Kernel.Counters()
	if err != nil {
		return false // the status has a warning of its own for this
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	// The difference is negative if the counters were reset. The first interval after a start may be very short, and
	// would turn a few packets into a flood.
	rate := float64(int64(counters.Drops()-m.drops)) / max(now.Sub(m.measuredAt).Seconds(), 1)
	m.drops = counters.Drops()
	m.measuredAt = now
	if rate <= maxDropRate {
		return false
	}

	if pause := now.Sub(m.floodedAt); pause <= maxFloodPause {
		m.floodTotal += pause
	} else if pause > floodWarningDelay {
		m.floodTotal = 0
	}
	m.floodRate = rate
	m.floodedAt = now
	return true
}

// Status adds a note during a packet flood, or a warning after floodWarningDelay.
func (m *DropMeter) Status(status *control.Status, warnings map[string]string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.floodedAt) > maxFloodPause {
		return
	}

	text := fmt.Sprintf("packet flood: within the last minute, the filter dropped %.0f packets per second", m.floodRate)
	if m.GivesTrials {
		text += fmt.Sprintf("; trials of blocked clients wait while the rate is above %d", maxDropRate)
	}

	// The note of an interface tells whether it could use a faster mode, and at what cost.
	attachments, _ := m.Kernel.Attachments()
	for _, a := range attachments {
		if a.Mode != bpf.Native && a.Note != "" {
			text += fmt.Sprintf("; %s uses %s: %s", a.Interface, a.Mode, a.Note)
		}
	}

	if m.floodTotal < floodWarningDelay {
		status.Notes = append(status.Notes, text)
	} else {
		warnings["packet flood"] = text
	}
}
