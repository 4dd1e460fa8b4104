package gossip

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"
)

// panicHandler recovers from panics, so that a message that triggers a bug is dropped without crashing the agent. Most
// code in this package runs in memberlist's goroutines, which do not recover. Every function that memberlist calls
// therefore defers recoverPanic, as does the one that runs the callbacks. Locks must be released with defer.
//
// Go cannot recover from a stack overflow or from concurrent map writes. Panics in memberlist's own code are not caught
// either; frame.go filters out the messages that would cause them.
type panicHandler struct {
	log   *slog.Logger
	count *atomic.Uint64
	limit logLimiter
}

const (
	panicLogInterval = time.Minute
	maxStackBytes    = 8 << 10 // bytes of stack trace to log, innermost calls first
)

// errPanicked is returned by a function that has recovered from a panic.
var errPanicked = errors.New("internal error; see the agent's log")

// recoverPanic counts and logs a panic. It must be deferred directly, or recover has no effect.
func (h *panicHandler) recoverPanic() {
	r := recover()
	if r == nil {
		return
	}

	h.count.Add(1)
	suppressed, ok := h.limit.allow()
	if !ok {
		return
	}

	stack := debug.Stack()
	h.log.Error("recovered from a panic while handling a peer's message; message dropped",
		"panic", fmt.Sprintf("%.300v", r),
		"left_out", suppressed,
		"stack", string(stack[:min(len(stack), maxStackBytes)]),
		"hint", "report this bug with this log line; a newer release may fix it")
}
