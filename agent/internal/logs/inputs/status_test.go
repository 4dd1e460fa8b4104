package inputs_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// fixedInput is a fake input that reports a fixed status.
type fixedInput tail.Status

func (s fixedInput) Run(context.Context, []byte, chan<- tail.Batch) error { return nil }

func (s fixedInput) Status() tail.Status { return tail.Status(s) }

func (s fixedInput) ID() string { return s.Input }

// TestStatusReportsLag checks that an input with unread lines reports the age of its newest event as its lag.
func TestStatusReportsLag(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	r := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	now := time.Now()
	for _, c := range []struct {
		s           tail.Status
		newestEvent time.Duration // age of the newest event; 0 if none has been read
		want        float64
	}{
		{tail.Status{Input: "file:/reading", State: tail.Reading}, 90 * time.Second, 90},
		{tail.Status{Input: "file:/behind", State: tail.Following, Lag: 5}, 1500 * time.Millisecond, 1.5},
		{tail.Status{Input: "file:/quiet", State: tail.Following}, time.Hour, 0},
		{tail.Status{Input: "file:/new", State: tail.Reading, Lag: 5}, 0, 0},
		{tail.Status{Input: "file:/future", State: tail.Reading, Lag: 5}, -time.Hour, 0},
	} {
		r.All = []tail.Input{fixedInput(c.s)}
		if c.newestEvent != 0 {
			r.RecordBatch(&tail.Batch{Input: c.s.Input, Checkpoint: []byte("{}")}, now.Add(-c.newestEvent))
		}
		s := control.Status{Now: now}
		r.AddStatus(&s, map[string]string{})
		if in := s.Inputs; len(in) != 1 || in[0].LagSeconds != c.want || in[0].Lag != c.s.Lag || in[0].State != c.s.State {
			t.Errorf("%+v: %+v", c, in)
		}
	}
}

func TestStatusWarnsOfLostLinesForOneDay(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	r := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	now := time.Now()
	for ago, want := range map[time.Duration]int{time.Hour: 1, 25 * time.Hour: 0} {
		r.All = []tail.Input{fixedInput(tail.Status{Input: "file:/mail.log", State: tail.Following, LossDetectedAt: now.Add(-ago)})}
		warnings := map[string]string{}
		r.AddStatus(&control.Status{Now: now}, warnings)
		if len(warnings) != want {
			t.Errorf("%s ago: %q", ago, warnings)
		}
	}
}

func TestStatusWarnsOfIgnoredLoginsForOneHour(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	r := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	now := time.Now()
	for ago, want := range map[time.Duration]int{time.Minute: 1, 2 * time.Hour: 0} {
		r.All = []tail.Input{fixedInput(tail.Status{Input: "file:/0.log", State: tail.Following, LoginIgnoredAt: now.Add(-ago)})}
		warnings := map[string]string{}
		r.AddStatus(&control.Status{Now: now}, warnings)
		if len(warnings) != want {
			t.Errorf("%s ago: %q", ago, warnings)
		}
	}
}
