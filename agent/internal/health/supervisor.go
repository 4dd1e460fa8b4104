package health

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"
)

// A task that panics is restarted after a delay that doubles from minBackoff to maxBackoff. The delay is reset to
// minBackoff if the task ran for at least maxBackoff before the panic.
const (
	minBackoff = time.Second
	maxBackoff = time.Minute
)

// A Supervisor restarts background tasks that panic, so that a bug in a nonessential feature does not crash the agent.
type Supervisor struct {
	warnings *Warnings
	log      *slog.Logger
}

// NewSupervisor returns a Supervisor that reports panics to warnings and log.
func NewSupervisor(warnings *Warnings, log *slog.Logger) *Supervisor {
	return &Supervisor{warnings, log}
}

// Run calls task and returns its result. If task panics, Run logs the stack, raises a warning that stays until the
// agent restarts, and calls task again after a delay. Run returns nil if ctx is canceled during the delay.
func (s *Supervisor) Run(ctx context.Context, name string, task func(context.Context) error) error {
	backoff := minBackoff
	for count := 1; ; count++ {
		start := time.Now()
		panicked, err := s.runOnce(ctx, name, task)
		if !panicked {
			return err
		}

		s.warnings.Set("task "+name, fmt.Sprintf("task %q was restarted after an internal error (%d so far); "+
			"blocking is not affected; please report this bug with the details from the agent's log", name, count), nil)

		if time.Since(start) >= maxBackoff {
			backoff = minBackoff
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(backoff):
		}
		backoff = min(2*backoff, maxBackoff)
	}
}

func (s *Supervisor) runOnce(
	ctx context.Context, name string, task func(context.Context) error,
) (panicked bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // stops the goroutines that a panicking task leaves behind
	defer func() {
		if v := recover(); v != nil {
			panicked = true
			s.log.Error("internal error; restarting task",
				"task", name, "error", v, "stack", string(debug.Stack()), "hint", "please report this bug")
		}
	}()
	return false, task(ctx)
}
