package control

import (
	"context"
	"net/http"
	"time"
)

// A Watcher is a process that follows the block table with GET /v1/watch.
type Watcher struct {
	PID     int       `json:"pid,omitempty"` // 0: it is in another PID namespace
	User    string    `json:"user"`
	Program string    `json:"program,omitempty"` // the hook that it runs, as it reports it
	Since   time.Time `json:"since"`
}

// A WatcherRegistry is a [WatchAgent] that lists its watchers in the status.
type WatcherRegistry interface {
	// WatchStarted records the start of a request. The server calls done when the request ends.
	WatchStarted(w Watcher) (done func())
	// WatchFailed records that the hook of a watcher has ended with an error, or hangs.
	WatchFailed(w Watcher, reason string)
}

// WatchFailure is the request of POST /v1/watch/failure.
type WatchFailure struct {
	Program string `json:"program"`
	Error   string `json:"error"`
}

// maxWatcherText limits, in bytes, each text that a watcher reports about itself.
const maxWatcherText = 200

func watcherText(s string) string { return Printable(s[:min(len(s), maxWatcherText)]) }

func (p peer) watcher(program string) Watcher {
	return Watcher{PID: p.pid, User: p.String(), Program: watcherText(program)}
}

// watchFailure registers the route by which a watcher reports a failed hook.
func (s *Server) watchFailure(mux *http.ServeMux) {
	registry, ok := s.agent.(WatcherRegistry)
	if !ok {
		return
	}
	postBy(mux, s, "/v1/watch/failure", func(_ context.Context, p peer, r WatchFailure) (any, error) {
		registry.WatchFailed(p.watcher(r.Program), watcherText(r.Error))
		return Done{}, nil
	})
}
