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
	// requestGap is how long a watcher without a hook stays listed between two requests.
	requestGap = 2 * time.Second
	// failureTimeout is how long status warns after a hook has failed. A failure that lasts is reported again within that time.
	failureTimeout = time.Minute
)

// Watchers tracks the clients of GET /v1/watch. Each request has a connection of its own, so a watcher is identified by its process.
type Watchers struct {
	running func(pid int) bool

	mu       sync.Mutex
	clients  map[control.Watcher]*watcherState // Since is zero in the keys
	failures map[string]hookFailure            // by program
}

type watcherState struct {
	since, last time.Time // the start of the first request and the end of the last one
	requests    int       // in progress
}

type hookFailure struct {
	at     time.Time
	reason string
}

// NewWatchers returns an empty registry.
func NewWatchers() *Watchers {
	return &Watchers{running: processExists, clients: map[control.Watcher]*watcherState{}, failures: map[string]hookFailure{}}
}

// processExists also works for the processes of other users, for which kill(2) returns EPERM.
func processExists(pid int) bool { return pid > 0 && !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }

// WatchStarted implements control.WatcherRegistry.
func (t *Watchers) WatchStarted(w control.Watcher) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.clients[w]
	if s == nil {
		s = &watcherState{since: time.Now()}
		if t.expireLocked(s.since); len(t.clients) < maxWatchers {
			t.clients[w] = s
		}
	}
	s.requests++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		s.requests--
		s.last = time.Now()
	}
}

// WatchFailed implements control.WatcherRegistry.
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
	maps.DeleteFunc(t.failures, func(_ string, f hookFailure) bool { return now.Sub(f.at) > failureTimeout })
	maps.DeleteFunc(t.clients, func(w control.Watcher, s *watcherState) bool {
		switch {
		case s.requests > 0:
			return false
		case w.PID > 0 && !t.running(w.PID):
			return true
		}
		return (w.Program == "" || w.PID == 0) && now.Sub(s.last) > requestGap
	})
}

// report adds the watchers to the status, and warns of hooks that fail.
func (t *Watchers) report(to *control.Status, warnings map[string]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	t.expireLocked(now)
	for w, s := range t.clients {
		w.Since = s.since.UTC().Truncate(time.Second)
		to.Watchers = append(to.Watchers, w)
	}
	slices.SortFunc(to.Watchers, func(a, b control.Watcher) int { return cmp.Or(cmp.Compare(a.Program, b.Program), a.PID-b.PID) })
	for program, f := range t.failures {
		warnings["watcher failed "+program] = fmt.Sprintf("the watch hook %s has failed (%s): see `journalctl -u 'mxshield-watch@*'`", program, f.reason)
	}
}
