package inputs_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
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
		status      stream.Status // Lag is the number of unread bytes
		newestEvent time.Duration // age of the newest event; 0 if none has been read
		wantSeconds float64
	}{
		{stream.Status{Input: "file:/reading", State: stream.Reading}, 90 * time.Second, 90},
		{stream.Status{Input: "file:/behind", State: stream.Following, Lag: 5}, 1500 * time.Millisecond, 1.5},
		{stream.Status{Input: "file:/quiet", State: stream.Following}, time.Hour, 0},
		{stream.Status{Input: "file:/new", State: stream.Reading, Lag: 5}, 0, 0},
		{stream.Status{Input: "file:/future", State: stream.Reading, Lag: 5}, -time.Hour, 0},
	} {
		logs.All = []stream.Input{fixedInput(tt.status)}
		if tt.newestEvent != 0 {
			batch := &stream.Batch{Input: tt.status.Input, Checkpoint: []byte("{}")}
			logs.RecordBatch(batch, now.Add(-tt.newestEvent))
		}

		s := control.Status{Now: now}
		logs.AddStatus(&s, map[string]string{})

		if len(s.Inputs) != 1 {
			t.Fatalf("%s: the status lists %d inputs, want 1", tt.status.Input, len(s.Inputs))
		}
		got := s.Inputs[0]
		if got.LagSeconds != tt.wantSeconds {
			t.Errorf("%s: LagSeconds = %v, want %v", tt.status.Input, got.LagSeconds, tt.wantSeconds)
		}
		if got.Lag != tt.status.Lag {
			t.Errorf("%s: Lag = %d, want %d", tt.status.Input, got.Lag, tt.status.Lag)
		}
		if got.State != tt.status.State {
			t.Errorf("%s: State = %q, want %q", tt.status.Input, got.State, tt.status.State)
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

func TestStatusWarnsOfReaderThatIsBehind(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	now := time.Now()

	for _, tt := range []struct {
		name                        string
		backlogAge, eventAge, delay time.Duration
		hasCaughtUp, want           bool
	}{
		{name: "lasting backlog", backlogAge: time.Minute, eventAge: 30 * time.Second, want: true},
		{name: "small backlog", backlogAge: time.Hour, eventAge: 29 * time.Second},
		{name: "burst after an idle period", backlogAge: time.Second, eventAge: time.Hour},
		{name: "earlier backlog", backlogAge: time.Hour, eventAge: time.Hour, hasCaughtUp: true},
		{name: "stalled journalctl", delay: 30 * time.Second, hasCaughtUp: true, want: true},
	} {
		logs := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
		logs.All = []stream.Input{fixedInput{Input: "log", State: stream.Reading, Delay: tt.delay}}
		batch := stream.Batch{Input: "log", Checkpoint: []byte("{}"), ReadTime: now.Add(-tt.backlogAge)}
		logs.RecordBatch(&batch, time.Time{})
		batch.ReadTime = now
		batch.CaughtUp = tt.hasCaughtUp
		logs.RecordBatch(&batch, now.Add(-tt.eventAge))

		warnings := map[string]string{}
		logs.AddStatus(&control.Status{Now: now}, warnings)
		if got := warnings["behind log"] != ""; got != tt.want {
			t.Errorf("%s: the status warns: %t, want %t", tt.name, got, tt.want)
		}
	}
}

// A status request that arrives during a start is answered before the inputs have read anything.
func TestStartingLogIsReportedAsWaiting(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	logs := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	logs.All = []stream.Input{tail.NewFile(t.TempDir()+"/mail.log", tail.FileOptions{})}

	s := control.Status{Now: time.Now()}
	warnings := map[string]string{}
	logs.AddStatus(&s, warnings)

	if len(s.Inputs) != 1 || s.Inputs[0].State != stream.Waiting || len(warnings) > 0 {
		t.Errorf("inputs = %+v with the warnings %q, want one that is waiting, and no warning", s.Inputs, warnings)
	}
}

func TestMissingRejectLogIsNormalBesideItsMainLog(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	logs := inputs.New(config.Default().Logs, nil, log, health.NewWarnings(log))
	rejectLog := fixedInput{Input: "file:/var/log/exim4/rejectlog", State: stream.Waiting, Missing: true}

	wantWarning := map[string]bool{"file:/var/log/exim4/mainlog": false, "file:/var/log/exim/mainlog": true}
	for mainLog, want := range wantWarning {
		logs.All = []stream.Input{fixedInput{Input: mainLog, State: stream.Following}, rejectLog}
		warnings := map[string]string{}
		logs.AddStatus(&control.Status{Now: time.Now()}, warnings)

		if got := warnings["unread "+rejectLog.Input] != ""; got != want {
			t.Errorf("beside %s, there is a warning: %t, want %t", mainLog, got, want)
		}
	}
}
