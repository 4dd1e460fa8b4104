// Package health reports the agent's own problems: it holds the warnings that the status shows, limits repeated log
// messages, counts recovered panics, and restarts tasks that panic. Its methods may be called with any other lock held.
package health

import (
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// Warnings holds the warnings that `mxshieldctl status` shows, and rate-limits repeated log messages.
//
// A warning describes a problem that still exists. It has a key, such as "config", under which a component raises it,
// updates its text and finally removes it. A component may thus report the same problem at every check, and it is
// logged only once. A warning about a single event, which no later check can remove, ends by itself; see WarnEvent.
// Every key needs a row in catalog.txt.
type Warnings struct {
	log *slog.Logger

	mu         sync.Mutex           // guards the fields below; no other lock is taken while it is held
	warnings   map[string]string    // text of each current warning, by key
	eventTimes map[string]time.Time // when each warning about an event was last raised, by key
	lastLogged map[string]time.Time // time at which each rate-limited message was last logged
	lastSweep  time.Time            // time at which old entries were last removed from lastLogged

	// blockSecond is the Unix time, in seconds, of the last call to LogBlock. blockCount is the number of calls during
	// that second.
	blockSecond int64
	blockCount  int
}

// NewWarnings returns an empty set of warnings that logs new ones to log.
func NewWarnings(log *slog.Logger) *Warnings {
	return &Warnings{
		log:        log,
		warnings:   map[string]string{},
		eventTimes: map[string]time.Time{},
		lastLogged: map[string]time.Time{},
	}
}

// Warn raises a warning in the status, and logs it if its text has changed. If err is not nil, it is shown after the
// text. An empty text removes the warning.
func (w *Warnings) Warn(key, text string, err error) {
	changed := w.Set(key, text, err)
	if !changed || text == "" {
		return
	}

	var args []any
	if err != nil {
		args = append(args, "error", err)
		if advice := hint.Of(err); advice != "" {
			args = append(args, "hint", advice)
		}
	}
	w.log.Warn(text, args...)
}

// EventLifetime is how long the status warns of an event, such as a failed write or the loss of log lines.
const EventLifetime = 24 * time.Hour

// WarnEvent is like Warn, but the warning ends EventLifetime after the last call.
func (w *Warnings) WarnEvent(key, text string, err error) {
	w.mu.Lock()
	w.eventTimes[key] = time.Now()
	w.mu.Unlock()

	w.Warn(key, text, err)
}

// WarnUnenforced raises the warning for a failed update of the BPF maps, unless err is nil. The block table retries
// such an update, so the caller need not fail.
func (w *Warnings) WarnUnenforced(err error) {
	if err != nil {
		w.WarnEvent("kernel", "some blocks could not be written to the BPF maps and are not enforced", err)
	}
}

// Set shows a warning in the status without logging it. An empty text removes the warning. Set reports whether the text
// has changed.
func (w *Warnings) Set(key, text string, err error) bool {
	if err != nil {
		text += ": " + hint.Text(err)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.warnings[key] == text {
		return false
	}
	if text == "" {
		delete(w.warnings, key)
	} else {
		w.warnings[key] = text
	}
	return true
}

// Check raises the warning with the given key if err is not nil, and otherwise removes it.
func (w *Warnings) Check(key, text string, err error) {
	if err != nil {
		w.Warn(key, text, err)
	} else {
		w.Clear(key)
	}
}

// Clear removes the warning with the given key.
func (w *Warnings) Clear(key string) { w.Set(key, "", nil) }

// WarnAll replaces all warnings whose keys start with prefix by the warnings in the given map. WarnAll prepends prefix
// to the map's keys.
func (w *Warnings) WarnAll(prefix string, all map[string]string) {
	for suffix, text := range all {
		w.Warn(prefix+suffix, text, nil)
	}

	for key := range w.All() {
		if suffix, ok := strings.CutPrefix(key, prefix); ok && all[suffix] == "" {
			w.Clear(key)
		}
	}
}

// All returns a copy of the current warnings by key.
func (w *Warnings) All() map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()

	for key, at := range w.eventTimes {
		if time.Since(at) >= EventLifetime {
			delete(w.warnings, key)
			delete(w.eventTimes, key)
		}
	}
	return maps.Clone(w.warnings)
}

// maxTrackedMessages limits the number of rate-limited messages that are remembered.
const maxTrackedMessages = 10_000

// ShouldLog reports whether the message identified by key may be logged, which is the case once per interval. The key
// of a message about a single source must start with "source ".
func (w *Warnings) ShouldLog(key string, interval time.Duration, now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.lastLogged[key]) < interval {
		return false
	}

	// Every attacker can cause a new key. When the map is full, forget the old keys, but search for them at most once
	// a minute. If that frees nothing, drop new messages about single sources, which would only be noise.
	_, isTracked := w.lastLogged[key]
	if !isTracked && len(w.lastLogged) >= maxTrackedMessages {
		if now.Sub(w.lastSweep) >= time.Minute {
			w.lastSweep = now
			maps.DeleteFunc(w.lastLogged, func(_ string, t time.Time) bool { return now.Sub(t) > time.Hour })
		}
		if len(w.lastLogged) >= maxTrackedMessages && strings.HasPrefix(key, "source ") { // the map is still full
			return false
		}
	}

	w.lastLogged[key] = now
	return true
}

// maxBlockLogsPerSecond is the number of blocks that are logged individually per second, so that a flood of attackers
// does not flood the log.
const maxBlockLogsPerSecond = 20

// LogBlock logs a new block. Blocks beyond maxBlockLogsPerSecond are only counted and summarized.
func (w *Warnings) LogBlock(e block.Entry, evidence, rules string, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()

	// In a new second, report how many blocks of the previous one were not logged.
	if second := now.Unix(); second != w.blockSecond {
		if w.blockCount > maxBlockLogsPerSecond {
			w.log.Info("block log messages suppressed by rate limiting", "more", w.blockCount-maxBlockLogsPerSecond)
		}
		w.blockSecond = second
		w.blockCount = 0
	}

	w.blockCount++
	if w.blockCount <= maxBlockLogsPerSecond {
		w.log.Info("client blocked", "prefix", e.Prefix, "cause", e.Cause, "scope", e.Scope, "until", e.Until,
			"evidence", evidence, "rules", rules)
	}
}
