package api

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

const (
	maxWatchers = 64
	// watcherIdleTimeout is how long a watch client that runs no hook program stays listed in the status between two
	// requests.
	watcherIdleTimeout = 2 * time.Second
	// hookFailureTTL is how long the status shows a warning after a watch hook has failed. If the hook keeps failing,
	// its client reports that again before the warning expires.
	hookFailureTTL = time.Minute
)

// Watchers tracks the clients of GET /v1/watch for the status. Such a client follows the changes to the blocklist, and
// may pass them to a hook program, for example to update a firewall.
//
// A client sends one request after another, each on a new connection, so it is identified by its process.
type Watchers struct {
	isRunning func(pid int) bool

	mu       sync.Mutex
	clients  map[control.Watcher]*watcherState // active watch clients; the Since field is zero in the map keys
	failures map[string]hookFailure            // last failure of each hook program
}

type watcherState struct {
	firstRequest, lastRequest time.Time // start of the first request and end of the last one
	activeRequests            int       // number of requests in progress
}

type hookFailure struct {
	failedAt time.Time
	reason   string
}

// NewWatchers returns a Watchers that tracks no clients yet.
func NewWatchers() *Watchers {
	return &Watchers{
		isRunning: processExists,
		clients:   map[control.Watcher]*watcherState{},
		failures:  map[string]hookFailure{},
	}
}

// processExists reports whether a process exists. It also works for other users' processes, for which kill(2) returns
// EPERM.
func processExists(pid int) bool { return !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }

// WatchStarted records the start of a watch request, and returns a function to call when the request ends.
func (ws *Watchers) WatchStarted(watcher control.Watcher) (done func()) {
	ws.mu.Lock()
	defer ws.mu.Unlock()

	state := ws.clients[watcher]
	if state == nil {
		state = &watcherState{firstRequest: time.Now()}
		ws.expireLocked(state.firstRequest)
		if len(ws.clients) < maxWatchers { // further watchers are served, but not listed
			ws.clients[watcher] = state
		}
	}
	state.activeRequests++

	return func() {
		ws.mu.Lock()
		defer ws.mu.Unlock()
		state.activeRequests--
		state.lastRequest = time.Now()
	}
}

// WatchFailed records that the hook program of a watch client has failed.
func (ws *Watchers) WatchFailed(watcher control.Watcher, reason string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()

	now := time.Now()
	ws.expireLocked(now)
	if _, ok := ws.failures[watcher.Program]; ok || len(ws.failures) < maxWatchers {
		ws.failures[watcher.Program] = hookFailure{now, reason}
	}
}

// expireLocked removes old hook failures, and the watchers that have stopped sending requests.
func (ws *Watchers) expireLocked(now time.Time) {
	maps.DeleteFunc(ws.failures, func(_ string, f hookFailure) bool { return now.Sub(f.failedAt) > hookFailureTTL })
	maps.DeleteFunc(ws.clients, func(w control.Watcher, s *watcherState) bool {
		hasPID := w.PID > 0 // the PID of a process in another namespace is unknown
		switch {
		case s.activeRequests > 0:
			return false
		case hasPID && !ws.isRunning(w.PID):
			return true
		case hasPID && w.Program != "":
			return false // it may be waiting for a slow hook, so it stays listed for as long as its process exists
		}
		return now.Sub(s.lastRequest) > watcherIdleTimeout
	})
}

// addToStatus adds the watchers to the status, with a warning for each failing hook.
func (ws *Watchers) addToStatus(status *control.Status, warnings map[string]string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()

	now := time.Now()
	ws.expireLocked(now)
	for watcher, state := range ws.clients {
		watcher.Since = state.firstRequest.UTC().Truncate(time.Second)
		status.Watchers = append(status.Watchers, watcher)
	}
	slices.SortFunc(status.Watchers, func(a, b control.Watcher) int {
		return cmp.Or(cmp.Compare(a.Program, b.Program), a.PID-b.PID)
	})

	for program, failure := range ws.failures {
		warnings["watcher failed "+program] = fmt.Sprintf(
			"watch hook %s failed and may have missed blocklist changes (%s); see `journalctl -u 'mxshield-watch@*'`",
			program, failure.reason)
	}
}
