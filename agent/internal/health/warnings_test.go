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
	if got := w.All()["disk"]; got != "cannot write: full" || strings.Count(log.String(), "\n") != 1 {
		t.Errorf("warning %q, log %q", got, log.String())
	}
	w.Check("disk", "cannot write", nil)
	if len(w.All()) != 0 {
		t.Errorf("warnings after success: %v", w.All())
	}
}

func TestWarnAllReplacesOnlyKeysWithItsPrefix(t *testing.T) {
	w := NewWarnings(discard)
	w.Warn("clock", "wrong", nil)
	w.WarnAll("list ", map[string]string{"a": "1", "b": "2"})
	w.WarnAll("list ", map[string]string{"b": "3"})
	if want := map[string]string{"clock": "wrong", "list b": "3"}; !maps.Equal(w.All(), want) {
		t.Errorf("got %v, want %v", w.All(), want)
	}
}

func TestShouldLogLimitsRepeatsAndMemory(t *testing.T) {
	w := NewWarnings(discard)
	now := time.Now()
	if !w.ShouldLog("x", time.Minute, now) || w.ShouldLog("x", time.Minute, now.Add(time.Second)) || !w.ShouldLog("x", time.Minute, now.Add(time.Minute)) {
		t.Error("a message must be due once in each interval")
	}
	for i := range 2 * maxTrackedMessages {
		w.ShouldLog(fmt.Sprint("source ", i), time.Hour, now)
	}
	if len(w.lastLogged) > maxTrackedMessages || !w.ShouldLog("commit", time.Minute, now) {
		t.Errorf("%d messages are remembered, or those about sources suppress another one", len(w.lastLogged))
	}
}

func TestLogBlockSummarizesAFlood(t *testing.T) {
	var log strings.Builder
	w := NewWarnings(slog.New(slog.NewTextHandler(&log, nil)))
	now := time.Now()
	for range maxBlockLogsPerSecond + 7 {
		w.LogBlock(block.Entry{}, "", "", now)
	}
	w.LogBlock(block.Entry{}, "", "", now.Add(time.Second))
	if n := strings.Count(log.String(), "\n"); n != maxBlockLogsPerSecond+2 || !strings.Contains(log.String(), "more=7") {
		t.Errorf("%d lines:\n%s", n, log.String())
	}
}

func TestRecoveredPanicsAppearInStatus(t *testing.T) {
	p := NewPanics(discard)
	p.Guard("notification", func() {})
	if p.Counts() != nil {
		t.Fatalf("counts without a panic: %v", p.Counts())
	}
	p.Guard("notification", func() { panic("injected") })
	func() {
		defer p.Recover("log line", []byte("text"))
		panic("injected")
	}()
	var s control.Status
	warnings := map[string]string{}
	p.Status(&s, warnings)
	if s.Skipped["notification"] != 1 || !strings.Contains(warnings["skipped"], "log line (1), notification (1)") {
		t.Errorf("skipped %v, warnings %v", s.Skipped, warnings)
	}
}
