// Package signals makes SIGINT and SIGTERM end a program, even if it is blocked in an operation that a context cannot
// cancel, such as reading a terminal or opening a FIFO.
package signals

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// gracePeriod is the time that a program has to clean up and exit by itself.
const gracePeriod = time.Second

// delays is locked for reading by each caller of DelayExit.
var delays sync.RWMutex

// Context returns a context that SIGINT and SIGTERM cancel. If the process is still running a second later, the signal
// terminates it. Only the main function of a program calls Context.
func Context() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	received := make(chan os.Signal, 1)
	signal.Notify(received, syscall.SIGINT, syscall.SIGTERM)

	go func() {
		sig := (<-received).(syscall.Signal)
		cancel()
		time.Sleep(gracePeriod)

		// If callers of DelayExit are still at work, wait for them, and then give the program time to exit again. The
		// lock is never released, so no further work can delay the exit.
		if !delays.TryLock() {
			delays.Lock()
			time.Sleep(gracePeriod)
		}
		terminate(sig)
	}()
	return ctx
}

// DelayExit keeps a signal from terminating the process until a second after release is called. It is for work that
// must complete after the context is canceled. Calls must not be nested.
func DelayExit() (release func()) {
	delays.RLock()
	return delays.RUnlock
}

// terminate ends the process with a signal, which shells and systemd distinguish from a failure.
func terminate(sig syscall.Signal) {
	signal.Reset(sig)
	_ = syscall.Kill(os.Getpid(), sig)
	// The process is still running only if the signal was ignored when the program started.
	time.Sleep(gracePeriod / 10)
	os.Exit(128 + int(sig)) // the status that a shell reports for this signal
}
