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
	"github.com/mxshield/mxshield/agent/hint"
)

// Warnings holds the warnings that the status shows, and rate-limits repeated log messages. Its methods may be called
// with any other lock held.
type Warnings struct {
	log *slog.Logger

	mu         sync.Mutex // guards the fields below; no other lock is taken while it is held
	warnings   map[string]string
	lastLogged map[string]time.Time // time at which each rate-limited message was last logged
	lastSweep  time.Time            // time at which old entries were last removed from lastLogged

	// blockSecond is the Unix time, in seconds, of the last call to LogBlock. blockCount is the number of calls during
	// that second.
	blockSecond int64
	blockCount  int
}

// NewWarnings returns an empty set of warnings that logs new ones to log.
func NewWarnings(log *slog.Logger) *Warnings {
	return &Warnings{log: log, warnings: map[string]string{}, lastLogged: map[string]time.Time{}}
}

// Warn raises a persistent warning in the status, and logs it if its text has changed. An empty text removes it.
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

// WarnUnenforced raises the warning for a failed update of the BPF maps, unless err is nil. The block table retries
// such an update, so the caller need not fail.
func (w *Warnings) WarnUnenforced(err error) {
	if err != nil {
		w.Warn("kernel", "some blocks could not be written to the BPF maps and are not enforced", err)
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

	if _, known := w.lastLogged[key]; !known && len(w.lastLogged) >= maxTrackedMessages {
		if now.Sub(w.lastSweep) >= time.Minute {
			w.lastSweep = now
			maps.DeleteFunc(w.lastLogged, func(_ string, t time.Time) bool { return now.Sub(t) > time.Hour })
		}
		if len(w.lastLogged) >= maxTrackedMessages && strings.HasPrefix(key, "source ") {
			// Too many messages are being tracked, so suppress new messages about individual sources, which would only
			// be noise.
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

	if s := now.Unix(); s != w.blockSecond {
		if w.blockCount > maxBlockLogsPerSecond {
			w.log.Info("block log messages suppressed by rate limiting", "more", w.blockCount-maxBlockLogsPerSecond)
		}
		w.blockSecond = s
		w.blockCount = 0
	}

	w.blockCount++
	if w.blockCount <= maxBlockLogsPerSecond {
		w.log.Info("client blocked", "prefix", e.Prefix, "cause", e.Cause, "scope", e.Scope, "until", e.Until,
			"evidence", evidence, "rules", rules)
	}
}
