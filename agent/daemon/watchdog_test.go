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
		watchdog := newWatchdog(func(name string) string { return env[name] }, func() { notifications.Add(1) })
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

// Without systemd, or in a child process of the agent, the watchdog restarts a hung agent by itself.
func TestWatchdogRestartsHungAgentWithoutSystemd(t *testing.T) {
	for _, env := range []map[string]string{
		{},
		{"WATCHDOG_USEC": "1000000", "WATCHDOG_PID": "1"},
		{"WATCHDOG_USEC": "x"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWatchdog(func(name string) string { return env[name] }, func() {
				t.Errorf("with the environment %v, the watchdog sent a notification, want none", env)
			})
			var restarted atomic.Bool
			w.onHang = func(intervals int) { restarted.CompareAndSwap(false, intervals == restartAfter) }
			go w.run(t.Context())
			go new(pipeline.Pipeline).Run(t.Context(), make(chan stream.Batch), w.pipelineProbe)

			hang := startMaintenanceLoop(t.Context(), w)
			time.Sleep(time.Hour + time.Second)
			hang()
			time.Sleep(2 * time.Minute)
			if restarted.Load() {
				t.Error("the agent was restarted before it had hung for two minutes")
			}
			time.Sleep(time.Hour) // other tests of this process may wait for the disk meanwhile
			if !restarted.Load() {
				t.Error("the hung agent was not restarted")
			}
		})
	}
}
