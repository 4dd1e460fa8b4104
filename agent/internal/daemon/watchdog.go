package daemon

import (
	"context"
	"log/slog"
	"os"
	"strconv"
	"time"

	"github.com/mdlayher/sdnotify"
)

// watchdog tells systemd that the agent works, if WatchdogSec= is set in its unit. Each time it first waits until both main
// loops have responded: the one that reads log lines, and the maintenance loop. If one of them hangs, systemd ends the agent and
// starts another. The last log lines show where every goroutine was. Blocked sources stay blocked.
//
// The bad case: a disk that hangs for longer than WatchdogSec looks the same, because the reader waits for it.
type watchdog struct {
	every        time.Duration // 0: WatchdogSec= is not set
	lines, house chan struct{} // each loop receives from its channel when it responds
	tell         func()
}

// newWatchdog reads from the environment what systemd expects (sd_watchdog_enabled(3)).
func newWatchdog(getenv func(string) string, tell func()) watchdog {
	w := watchdog{lines: make(chan struct{}), house: make(chan struct{}), tell: tell}
	if pid := getenv("WATCHDOG_PID"); pid != "" && pid != strconv.Itoa(os.Getpid()) {
		return w
	}
	if usec, err := strconv.ParseInt(getenv("WATCHDOG_USEC"), 10, 64); err == nil && usec > 0 {
		w.every = time.Duration(usec) * time.Microsecond / 4
	}
	return w
}

func (w *watchdog) run(ctx context.Context) {
	if w.every == 0 {
		return
	}
	tick := time.NewTicker(w.every)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for _, loop := range []chan struct{}{w.lines, w.house} {
			select {
			case <-ctx.Done():
				return
			case loop <- struct{}{}:
			}
		}
		w.tell()
	}
}

// notify sends states to systemd, if systemd started the agent.
func sdNotify(log *slog.Logger, states ...string) {
	n, err := sdnotify.New()
	if err != nil {
		return // systemd did not start the agent
	}
	defer n.Close()
	if err := n.Notify(states...); err != nil {
		log.Warn("tell systemd", "error", err)
	}
}
