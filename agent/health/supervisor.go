package health

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
)

// A task that panics is restarted after a delay that doubles from minBackoff to maxBackoff. The delay is reset to
// minBackoff if the task ran for at least maxBackoff before the panic.
const (
	minBackoff = time.Second
	maxBackoff = time.Minute
)

// Supervise calls run and returns its result. It keeps a bug in a nonessential background task from crashing the agent:
// if run panics, Supervise logs the stack, raises a warning, and calls run again after a delay.
// It returns nil if ctx is canceled during the delay.
func Supervise(ctx context.Context, warnings *Warnings, name string, run func(context.Context) error) error {
	backoff := minBackoff
	for count := 1; ; count++ {
		start := time.Now()
		panicked, err := runAndRecover(ctx, warnings.log, name, run)
		if !panicked {
			return err
		}

		warnings.WarnEvent("task "+name, fmt.Sprintf("task %q was restarted after an internal error (%d so far); "+
			"blocking is not affected; please report this bug with the details from the agent's log", name, count), nil)

		if time.Since(start) >= maxBackoff {
			backoff = minBackoff
		}
		if !task.Sleep(ctx, backoff) {
			return nil
		}
		backoff = min(2*backoff, maxBackoff)
	}
}

// runAndRecover calls run once. If run panics, it logs the stack.
func runAndRecover(
	ctx context.Context, log *slog.Logger, name string, run func(context.Context) error,
) (panicked bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // stops the goroutines that a panicking task leaves behind

	defer func() {
		if v := recover(); v != nil {
			panicked = true
			log.Error("internal error; restarting task",
				"task", name, "error", v, "stack", string(debug.Stack()), "hint", "please report this bug")
		}
	}()
	return false, run(ctx)
}
