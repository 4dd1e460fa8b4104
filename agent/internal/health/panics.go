package health

import (
	"fmt"
	"log/slog"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// Panics counts internal errors that the agent survived. An error over one line, request, answer or message must not stop the
// rest.
type Panics struct {
	log *slog.Logger

	mu    sync.Mutex        // guards count; no other lock is taken while it is held
	count map[string]uint64 // by what was being processed
	told  time.Time
}

func NewPanics(log *slog.Logger) *Panics { return &Panics{log: log, count: map[string]uint64{}} }

// tellMishap is how often the log gets such an error with its stack.
const tellMishap = time.Minute

// Recover recovers from a panic. Defer it around the work on one item from outside. It logs the text of the item at debug level
// only, because a stranger may have written it.
func (m *Panics) Recover(what string, text []byte) {
	if r := recover(); r != nil {
		m.Record(what, r, debug.Stack())
		m.log.Debug("what the agent stumbled over", "in", what, "text", fmt.Sprintf("%.1000q", text))
	}
}

// Guard calls f and recovers a panic in it. It isolates the caller from a callback of an operator feature.
func (m *Panics) Guard(what string, f func()) {
	defer func() {
		if r := recover(); r != nil {
			m.Record(what, r, debug.Stack())
		}
	}()
	f()
}

// Record counts a panic that somebody else has recovered from.
func (m *Panics) Record(what string, value any, stack []byte) {
	if m.Add(what, time.Now()) {
		m.log.Error("a fault of the agent: a "+what+" was skipped", "error", value, "stack", string(stack), "hint", "please report it")
	}
}

// Add counts an error and reports whether it should be logged.
func (m *Panics) Add(what string, now time.Time) (tell bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.count[what]++
	if tell = now.Sub(m.told) >= tellMishap; tell {
		m.told = now
	}
	return tell
}

// Counts returns the counts, nil if there are none.
func (m *Panics) Counts() map[string]uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.count) == 0 {
		return nil
	}
	return maps.Clone(m.count)
}

// Status adds the errors to the status.
func (m *Panics) Status(to *control.Status, warnings map[string]string) {
	to.Skipped = m.Counts()
	text := ""
	for _, what := range slices.Sorted(maps.Keys(to.Skipped)) {
		text += fmt.Sprintf(", %s (%d)", what, to.Skipped[what])
	}
	if text != "" {
		warnings["skipped"] = "the agent had an internal error and skipped: " + text[2:] + "; its log has the details, please report them"
	}
}
