package daemon

import (
	"context"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/pipeline"
)

// startMaintenanceLoop simulates the maintenance loop, which answers the watchdog's probes until hang is called.
func startMaintenanceLoop(ctx context.Context, w watchdog) (hang func()) {
	ctx, hang = context.WithCancel(ctx)
	go func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-w.maintenanceProbe:
			}
		}
	}()
	return hang
}

func TestWatchdogStopsNotifyingWhileLoopHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		var notifications atomic.Int32
		env := map[string]string{
			"WATCHDOG_USEC": "120000000", // two minutes
			"WATCHDOG_PID":  strconv.Itoa(os.Getpid()),
		}
		onHang := func() { t.Error("the agent restarts itself, want systemd to restart it") }
		watchdog := newWatchdog(func(name string) string { return env[name] }, func() { notifications.Add(1) }, onHang)
		watchdog.isStalled = func() bool { return false }
		go watchdog.run(ctx)
		go new(pipeline.Pipeline).Run(ctx, make(chan stream.Batch), watchdog.pipelineProbe)

		notificationsIn := func(pause time.Duration) int32 {
			notifications.Store(0)
			time.Sleep(pause)
			synctest.Wait()
			return notifications.Load()
		}

		hang := startMaintenanceLoop(ctx, watchdog)
		if n := notificationsIn(10 * time.Minute); n < 10 {
			t.Errorf("got %d notifications in ten minutes, want at least 10 for a two-minute timeout", n)
		}

		hang()
		if n := notificationsIn(10 * time.Minute); n > 0 {
			t.Errorf("got %d notifications while the maintenance loop hung, want none", n)
		}

		startMaintenanceLoop(ctx, watchdog)
		if notificationsIn(2*time.Minute) == 0 {
			t.Error("no notification after the maintenance loop resumed, want one")
		}
	})
}

// A watchedAgent is a watchdog without systemd, and the loops that it probes.
type watchedAgent struct {
	watchdog  watchdog
	hang      func() // stops the maintenance loop
	isStalled atomic.Bool
	restarts  atomic.Int32
}

// startWatchedAgent must be called in a synctest bubble.
func startWatchedAgent(t *testing.T, env map[string]string) *watchedAgent {
	a := new(watchedAgent)
	sendKeepAlive := func() { t.Error("the watchdog sent a notification, want none") }
	a.watchdog = newWatchdog(func(name string) string { return env[name] }, sendKeepAlive, func() { a.restarts.Add(1) })
	a.watchdog.isStalled = a.isStalled.Load

	go a.watchdog.run(t.Context())
	go new(pipeline.Pipeline).Run(t.Context(), make(chan stream.Batch), a.watchdog.pipelineProbe)
	a.hang = startMaintenanceLoop(t.Context(), a.watchdog)
	time.Sleep(time.Second) // the test's steps do not coincide with those of the watchdog
	return a
}

// wantRestartsAfter lets time pass, and checks the number of restarts so far.
func (a *watchedAgent) wantRestartsAfter(t *testing.T, d time.Duration, what string, want int32) {
	t.Helper()
	time.Sleep(d)
	synctest.Wait()
	if got := a.restarts.Load(); got != want {
		t.Errorf("got %d restarts after %s of %s, want %d", got, d, what, want)
	}
}

func TestWatchdogRestartsHungAgentWithoutSystemd(t *testing.T) {
	for name, env := range map[string]map[string]string{
		"no variables":                 {},
		"variables of another process": {"WATCHDOG_USEC": "1000000", "WATCHDOG_PID": "1"},
		"invalid timeout":              {"WATCHDOG_USEC": "x"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := startWatchedAgent(t, env)
				a.wantRestartsAfter(t, time.Hour, "normal work", 0)

				a.hang()
				a.wantRestartsAfter(t, 2*time.Minute, "a hang", 0)
				a.wantRestartsAfter(t, 30*time.Second, "a longer hang", 1)
			})
		})
	}
}

func TestWatchdogWatchesLogReadingLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := new(watchedAgent)
		a.watchdog = newWatchdog(func(string) string { return "" }, nil, func() { a.restarts.Add(1) })
		a.watchdog.isStalled = a.isStalled.Load
		go a.watchdog.run(t.Context())
		startMaintenanceLoop(t.Context(), a.watchdog)

		a.wantRestartsAfter(t, 150*time.Second, "a hang", 1)
	})
}

func TestWatchdogIsOffUnderSystemdWithoutWatchdogSec(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := startWatchedAgent(t, map[string]string{"NOTIFY_SOCKET": "/run/systemd/notify"})
		a.hang()
		a.wantRestartsAfter(t, time.Hour, "a hang", 0)
	})
}

func TestWatchdogDoesNotAddUpShortDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := startWatchedAgent(t, nil)
		for range 10 {
			a.hang()
			a.wantRestartsAfter(t, 2*time.Minute, "a delay", 0)
			a.hang = startMaintenanceLoop(t.Context(), a.watchdog)
			a.wantRestartsAfter(t, time.Minute, "normal work", 0)
		}
	})
}

func TestWatchdogWaitsForEndOfStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := startWatchedAgent(t, nil)
		a.hang()

		// A slow disk is not busy at every check.
		for range 10 {
			a.isStalled.Store(true)
			a.wantRestartsAfter(t, 10*time.Minute, "a stall", 0)
			a.isStalled.Store(false)
			a.wantRestartsAfter(t, 90*time.Second, "a gap in the stall", 0)
		}
		a.wantRestartsAfter(t, 30*time.Second, "a hang after the stall", 1)
	})
}
