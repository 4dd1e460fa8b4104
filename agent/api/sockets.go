package api

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
)

// Sockets serves the control API on Unix sockets. Each socket has its own HTTP server, so that the clients of one
// cannot use up the connections of another.
type Sockets struct {
	agent    control.Agent
	warnings *health.Warnings
	panics   *health.Panics
	log      *slog.Logger
}

// NewSockets returns Sockets that pass requests to agent.
func NewSockets(agent control.Agent, warnings *health.Warnings, panics *health.Panics, log *slog.Logger) *Sockets {
	return &Sockets{agent, warnings, panics, log}
}

// Serve serves requests on l until ctx is done. If rights is nil, all requests are allowed.
func (s *Sockets) Serve(ctx context.Context, l net.Listener, rights *control.Rights) error {
	server := control.NewServer(s.agent, s.log)
	// The server has already logged the panic, so it is only counted here.
	server.OnPanic(func(string, any, []byte) { s.panics.Add("request", time.Now()) })
	server.Limit(rights)
	return server.Run(ctx, l)
}

// ServeWithRetry opens a socket with restricted API rights and serves it until ctx is done. On failure, it sets the
// status warning named by key and retries.
func (s *Sockets) ServeWithRetry(ctx context.Context, key, name string, socket control.Socket) {
	warning := name + " " + socket.Path + " is unavailable and will be retried"
	s.warnings.ServeWithRetry(ctx, key, warning, func() error {
		l, err := socket.Listen()
		if err != nil {
			return err
		}
		defer l.Close()

		s.warnings.Clear(key)
		return s.Serve(ctx, l, socket.Rights)
	})
}
