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
	logs := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	now := time.Now()

	for _, tt := range []struct {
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
		logs.All = []stream.Input{fixedInput(tt.s)}
		if tt.newestEvent != 0 {
			logs.RecordBatch(&stream.Batch{Input: tt.s.Input, Checkpoint: []byte("{}")}, now.Add(-tt.newestEvent))
		}

		s := control.Status{Now: now}
		logs.AddStatus(&s, map[string]string{})

		if len(s.Inputs) != 1 {
			t.Fatalf("%s: the status lists %d inputs, want 1", tt.s.Input, len(s.Inputs))
		}
		got := s.Inputs[0]
		if got.LagSeconds != tt.want {
			t.Errorf("%s: LagSeconds = %v, want %v", tt.s.Input, got.LagSeconds, tt.want)
		}
		if got.Lag != tt.s.Lag || got.State != tt.s.State {
			t.Errorf("%s: Lag = %d, State = %q; want %d, %q", tt.s.Input, got.Lag, got.State, tt.s.Lag, tt.s.State)
		}
	}
}

func TestStatusWarnsOfLostLinesForOneDay(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	logs := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	now := time.Now()

	for ago, want := range map[time.Duration]int{time.Hour: 1, 25 * time.Hour: 0} {
		in := fixedInput{Input: "file:/mail.log", State: stream.Following, LossDetectedAt: now.Add(-ago)}
		logs.All = []stream.Input{in}
		warnings := map[string]string{}
		logs.AddStatus(&control.Status{Now: now}, warnings)
		if len(warnings) != want {
			t.Errorf("%s after a loss: got the warnings %q, want %d", ago, warnings, want)
		}
	}
}

func TestStatusWarnsOfIgnoredLoginsForOneHour(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	logs := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	now := time.Now()

	for ago, want := range map[time.Duration]int{time.Minute: 1, 2 * time.Hour: 0} {
		in := fixedInput{Input: "file:/0.log", State: stream.Following, LoginIgnoredAt: now.Add(-ago)}
		logs.All = []stream.Input{in}
		warnings := map[string]string{}
		logs.AddStatus(&control.Status{Now: now}, warnings)
		if len(warnings) != want {
			t.Errorf("%s after an ignored login: got the warnings %q, want %d", ago, warnings, want)
		}
	}
}
