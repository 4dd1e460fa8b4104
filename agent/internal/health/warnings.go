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

// Warnings keeps the warnings that status shows, and limits how often the log repeats itself. Its methods may be called while any
// other lock is held.
type Warnings struct {
	log *slog.Logger

	mu       sync.Mutex // guards the fields below; no other lock is taken while it is held
	warnings map[string]string
	told     map[string]time.Time // when each repeated log message was last written
	swept    time.Time            // when old messages were last removed from told
	second   int64                // the second that blocks counts
	blocks   int
}

func NewWarnings(log *slog.Logger) *Warnings {
	return &Warnings{log: log, warnings: map[string]string{}, told: map[string]time.Time{}}
}

// Warn logs a problem that lasts and shows it in status.
func (a *Warnings) Warn(key, text string, err error) {
	if a.Set(key, text, err) {
		args := []any{}
		if err != nil {
			args = append(args, "error", err)
			if h := hint.Of(err); h != "" {
				args = append(args, "hint", h)
			}
		}
		a.log.Warn(text, args...)
	}
}

// Set shows a warning in status and does not log it. An empty text removes the warning. It reports whether the text is new.
func (a *Warnings) Set(key, text string, err error) bool {
	if err != nil {
		text += ": " + hint.Text(err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.warnings[key] == text {
		return false
	}
	if text == "" {
		delete(a.warnings, key)
	} else {
		a.warnings[key] = text
	}
	return true
}

// Check calls Warn if err is not nil, and otherwise removes the warning.
func (a *Warnings) Check(key, text string, err error) {
	if err != nil {
		a.Warn(key, text, err)
	} else {
		a.Clear(key)
	}
}

// Clear removes a warning.
func (a *Warnings) Clear(key string) { a.Set(key, "", nil) }

// WarnAll replaces all warnings whose key begins with kind.
func (a *Warnings) WarnAll(kind string, all map[string]string) {
	var gone []string
	a.mu.Lock()
	for key := range a.warnings {
		if k, ok := strings.CutPrefix(key, kind); ok && all[k] == "" {
			gone = append(gone, key)
		}
	}
	a.mu.Unlock()
	for key, text := range all {
		a.Warn(kind+key, text, nil)
	}
	for _, key := range gone {
		a.Clear(key)
	}
}

// All returns the warnings by their keys.
func (a *Warnings) All() map[string]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.warnings)
}

// maxTold bounds how many repeated messages are remembered.
const maxTold = 10_000

// Due reports whether a log message may be written again. what identifies the message. If the message is about one source, what
// begins with "source ".
func (a *Warnings) Due(what string, every time.Duration, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if now.Sub(a.told[what]) < every {
		return false
	}
	if _, known := a.told[what]; !known && len(a.told) >= maxTold {
		if now.Sub(a.swept) >= time.Minute {
			a.swept = now
			maps.DeleteFunc(a.told, func(_ string, t time.Time) bool { return now.Sub(t) > time.Hour })
		}
		if len(a.told) >= maxTold && strings.HasPrefix(what, "source ") {
			return false // a log line for each of so many sources would help nobody
		}
	}
	a.told[what] = now
	return true
}

// maxBlockLines is how many single blocks are logged per second, so that a flood of attackers does not become a flood of log
// lines.
const maxBlockLines = 20

// LogBlock logs a block that was made, unless there are too many.
func (a *Warnings) LogBlock(e block.Entry, words, rules string, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if s := now.Unix(); s != a.second {
		if a.blocks > maxBlockLines {
			a.log.Info("blocked", "more", a.blocks-maxBlockLines)
		}
		a.second, a.blocks = s, 0
	}
	if a.blocks++; a.blocks <= maxBlockLines {
		a.log.Info("blocked", "prefix", e.Prefix, "cause", e.Cause, "scope", e.Scope, "until", e.Until, "evidence", words, "rules", rules)
	}
}
