package health

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// listenRetryInterval is the delay before a failed server is started again.
const listenRetryInterval = 30 * time.Second

// ServeWithRetry calls serve until ctx is canceled. When serve fails, it raises the warning with the given key and
// text, and retries after a delay. serve should clear that warning once it is listening.
func (w *Warnings) ServeWithRetry(ctx context.Context, key, text string, serve func() error) {
	for {
		err := serve()
		if ctx.Err() != nil {
			return
		}
		w.Warn(key, text, hint.Add(err, ListenHint(err)))
		if !task.Sleep(ctx, listenRetryInterval) {
			return
		}
	}
}

// ListenHint returns advice for the operator about a listen error, or "" if there is none.
func ListenHint(err error) string {
	switch {
	case errors.Is(err, syscall.EACCES), errors.Is(err, syscall.EPERM):
		return "use a port of 1024 or higher, or grant the agent CAP_NET_BIND_SERVICE"
	case errors.Is(err, syscall.EADDRINUSE):
		return "run `ss -lpn` to find the program that uses the port"
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return "use an IP address of this host; run `ip address` to list them"
	}
	return ""
}
