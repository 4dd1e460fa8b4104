package health

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

func TestWarningIsLoggedOnceUntilCleared(t *testing.T) {
	var log strings.Builder
	w := NewWarnings(slog.New(slog.NewTextHandler(&log, nil)))

	for range 3 {
		w.Check("disk", "cannot write", errors.New("full"))
	}
	if got, want := w.All()["disk"], "cannot write: full"; got != want {
		t.Errorf("warning = %q, want %q", got, want)
	}
	if strings.Count(log.String(), "\n") != 1 {
		t.Errorf("log after three identical errors = %q, want one line", log.String())
	}

	w.Check("disk", "cannot write", nil)
	if len(w.All()) != 0 {
		t.Errorf("warnings after success = %v, want none", w.All())
	}
}

func TestWarnAllReplacesOnlyKeysWithItsPrefix(t *testing.T) {
	w := NewWarnings(discard)
	w.Warn("clock", "wrong", nil)
	w.WarnAll("list ", map[string]string{"a": "1", "b": "2"})
	w.WarnAll("list ", map[string]string{"b": "3"})

	if want := map[string]string{"clock": "wrong", "list b": "3"}; !maps.Equal(w.All(), want) {
		t.Errorf("All() = %v, want %v", w.All(), want)
	}
}

func TestShouldLogLimitsRepeatsAndMemory(t *testing.T) {
	w := NewWarnings(discard)
	now := time.Now()
	for _, step := range []struct {
		after time.Duration
		want  bool
	}{
		{after: 0, want: true},
		{after: time.Second, want: false},
		{after: time.Minute, want: true},
	} {
		if got := w.ShouldLog("x", time.Minute, now.Add(step.after)); got != step.want {
			t.Errorf("ShouldLog after %v = %t, want %t", step.after, got, step.want)
		}
	}

	// Many different messages neither fill the memory nor suppress other ones.
	for i := range 2 * maxTrackedMessages {
		w.ShouldLog(fmt.Sprint("source ", i), time.Hour, now)
	}
	if got := len(w.lastLogged); got > maxTrackedMessages {
		t.Errorf("%d messages are remembered, want at most %d", got, maxTrackedMessages)
	}
	if !w.ShouldLog("commit", time.Minute, now) {
		t.Error("after many messages about sources, ShouldLog of another message = false, want true")
	}
}

func TestLogBlockSummarizesAFlood(t *testing.T) {
	var log strings.Builder
	w := NewWarnings(slog.New(slog.NewTextHandler(&log, nil)))
	now := time.Now()

	// Seven blocks exceed the limit of the first second. The next block is logged together with their summary.
	for range maxBlockLogsPerSecond + 7 {
		w.LogBlock(block.Entry{}, "", "", now)
	}
	w.LogBlock(block.Entry{}, "", "", now.Add(time.Second))

	if got, want := strings.Count(log.String(), "\n"), maxBlockLogsPerSecond+2; got != want {
		t.Errorf("the log has %d lines, want %d:\n%s", got, want, &log)
	}
	if !strings.Contains(log.String(), "more=7") {
		t.Errorf("the log has no summary, want more=7:\n%s", &log)
	}
}

func TestRecoveredPanicsAppearInStatus(t *testing.T) {
	p := NewPanics(discard)

	p.Guard("notification", func() {})
	if p.Counts() != nil {
		t.Fatalf("counts without a panic = %v, want nil", p.Counts())
	}

	p.Guard("notification", func() { panic("injected") })
	func() {
		defer p.Recover("log line", []byte("text"))
		panic("injected")
	}()

	var s control.Status
	warnings := map[string]string{}
	p.Status(&s, warnings)
	if got := s.Skipped["notification"]; got != 1 {
		t.Errorf("the status counts %d panics in notifications, want 1", got)
	}
	if got, want := warnings["skipped"], "log line (1), notification (1)"; !strings.Contains(got, want) {
		t.Errorf("warning = %q, want it to contain %q", got, want)
	}
}
