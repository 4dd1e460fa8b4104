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
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// fixedInput is a fake input that reports a fixed status.
type fixedInput stream.Status

func (s fixedInput) Run(context.Context, []byte, chan<- stream.Batch) error { return nil }

func (s fixedInput) Status() stream.Status { return stream.Status(s) }

func (s fixedInput) ID() string { return s.Input }

// TestStatusReportsLag checks that an input with unread lines reports the age of its newest event as its lag.
func TestStatusReportsLag(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	r := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	now := time.Now()
	for _, c := range []struct {
		s           stream.Status
		newestEvent time.Duration // age of the newest event; 0 if none has been read
		want        float64
	}{
		{stream.Status{Input: "file:/reading", State: stream.Reading}, 90 * time.Second, 90},
		{stream.Status{Input: "file:/behind", State: stream.Following, Lag: 5}, 1500 * time.Millisecond, 1.5},
		{stream.Status{Input: "file:/quiet", State: stream.Following}, time.Hour, 0},
		{stream.Status{Input: "file:/new", State: stream.Reading, Lag: 5}, 0, 0},
		{stream.Status{Input: "file:/future", State: stream.Reading, Lag: 5}, -time.Hour, 0},
	} {
		r.All = []stream.Input{fixedInput(c.s)}
		if c.newestEvent != 0 {
			r.RecordBatch(&stream.Batch{Input: c.s.Input, Checkpoint: []byte("{}")}, now.Add(-c.newestEvent))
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
		r.All = []stream.Input{fixedInput(stream.Status{Input: "file:/mail.log", State: stream.Following, LossDetectedAt: now.Add(-ago)})}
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
		r.All = []stream.Input{fixedInput(stream.Status{Input: "file:/0.log", State: stream.Following, LoginIgnoredAt: now.Add(-ago)})}
		warnings := map[string]string{}
		r.AddStatus(&control.Status{Now: now}, warnings)
		if len(warnings) != want {
			t.Errorf("%s ago: %q", ago, warnings)
		}
	}
}
