package daemon

import (
	"context"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// TestWatchdog: systemd is notified often enough, but not while one of the main loops hangs.
func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var beats atomic.Int32
		env := map[string]string{"WATCHDOG_USEC": "120000000", "WATCHDOG_PID": strconv.Itoa(os.Getpid())}
		watchdog := newWatchdog(func(name string) string { return env[name] }, func() { beats.Add(1) })
		go watchdog.run(ctx)
		go new(pipeline.Pipeline).Run(ctx, make(chan tail.Batch), watchdog.lines)
		work := func() (hang func()) { // the housekeeper
			ctx, hang := context.WithCancel(ctx)
			go func() {
				for {
					select {
					case <-ctx.Done():
						return
					case <-watchdog.house:
					}
				}
			}()
			return hang
		}
		in := func(pause time.Duration) int32 {
			beats.Store(0)
			time.Sleep(pause)
			synctest.Wait()
			return beats.Load()
		}
		hang := work()
		if n := in(10 * time.Minute); n < 10 {
			t.Errorf("%d times in ten minutes, and systemd waits for two", n)
		}
		hang()
		if n := in(10 * time.Minute); n > 0 {
			t.Errorf("%d times while the housekeeper hung", n)
		}
		work()
		if in(2*time.Minute) == 0 {
			t.Error("not once after it went on")
		}
	})
}

// TestWatchdogIsOffWithoutSystemd: without systemd, and in a child process of the agent, the watchdog does nothing.
func TestWatchdogIsOffWithoutSystemd(t *testing.T) {
	t.Parallel()
	for _, env := range []map[string]string{{}, {"WATCHDOG_USEC": "1000000", "WATCHDOG_PID": "1"}, {"WATCHDOG_USEC": "x"}} {
		w := newWatchdog(func(name string) string { return env[name] }, func() { t.Error("it speaks") })
		w.run(t.Context()) // returns at once
	}
}
