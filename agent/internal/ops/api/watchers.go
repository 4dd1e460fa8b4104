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

// Watchers tracks the clients of GET /v1/watch. Each request uses a new connection, so a watcher is identified by its
// process.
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
func processExists(pid int) bool { return pid > 0 && !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }

// WatchStarted records the start of a watch request, and returns a function to call when the request ends. It
// implements control.WatcherRegistry.
func (t *Watchers) WatchStarted(w control.Watcher) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.clients[w]
	if s == nil {
		s = &watcherState{firstRequest: time.Now()}
		t.expireLocked(s.firstRequest)
		if len(t.clients) < maxWatchers {
			t.clients[w] = s
		}
	}
	s.activeRequests++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		s.activeRequests--
		s.lastRequest = time.Now()
	}
}

// WatchFailed records that the hook program of a watch client has failed. It implements control.WatcherRegistry.
func (t *Watchers) WatchFailed(w control.Watcher, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	t.expireLocked(now)
	if _, ok := t.failures[w.Program]; ok || len(t.failures) < maxWatchers {
		t.failures[w.Program] = hookFailure{now, reason}
	}
}

func (t *Watchers) expireLocked(now time.Time) {
	maps.DeleteFunc(t.failures, func(_ string, f hookFailure) bool { return now.Sub(f.failedAt) > hookFailureTTL })
	maps.DeleteFunc(t.clients, func(w control.Watcher, s *watcherState) bool {
		switch {
		case s.activeRequests > 0:
			return false
		case w.PID > 0 && !t.isRunning(w.PID):
			return true
		}
		return (w.Program == "" || w.PID == 0) && now.Sub(s.lastRequest) > watcherIdleTimeout
	})
}

// addToStatus adds the watchers to the status, with a warning for each failing hook.
func (t *Watchers) addToStatus(to *control.Status, warnings map[string]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	t.expireLocked(now)
	for w, s := range t.clients {
		w.Since = s.firstRequest.UTC().Truncate(time.Second)
		to.Watchers = append(to.Watchers, w)
	}
	slices.SortFunc(to.Watchers, func(a, b control.Watcher) int {
		return cmp.Or(cmp.Compare(a.Program, b.Program), a.PID-b.PID)
	})
	for program, f := range t.failures {
		warnings["watcher failed "+program] = fmt.Sprintf("watch hook %s failed and may have missed blocklist changes (%s); see `journalctl -u 'mxshield-watch@*'`", program, f.reason)
	}
}
