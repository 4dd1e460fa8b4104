package health

import (
	"fmt"
	"log/slog"
	"maps"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/dnsblkey"
)

// Panics counts the panics that the agent has recovered from. A panic while handling one input, such as a log line,
// request, response or message, must not stop later inputs from being handled.
type Panics struct {
	log *slog.Logger

	mu         sync.Mutex        // guards the fields below; no other lock is taken while it is held
	counts     map[string]uint64 // number of panics by kind of input, such as a log line
	lastPanic  time.Time
	lastLogged time.Time
}

// NewPanics returns a Panics that writes stack traces to log.
func NewPanics(log *slog.Logger) *Panics { return &Panics{log: log, counts: map[string]uint64{}} }

// panicLogInterval is the minimum time between two logged stack traces.
const panicLogInterval = time.Minute

// Recover recovers from a panic and must be deferred around the processing of one external input. kind names the kind
// of input, such as "log line". The text of the input is logged only at debug level, because it is untrusted.
func (p *Panics) Recover(kind string, text []byte) {
	if r := recover(); r != nil {
		p.Record(kind, r, debug.Stack())
		masked := dnsblkey.Mask(string(text))
		p.log.Debug("input that caused the internal error", "in", kind, "text", fmt.Sprintf("%.1000q", masked))
	}
}

// Guard calls f and recovers any panic in it, so that a bug in a nonessential feature, such as notifications, does not
// crash the caller.
func (p *Panics) Guard(kind string, f func()) {
	defer func() {
		if r := recover(); r != nil {
			p.Record(kind, r, debug.Stack())
		}
	}()
	f()
}

// Record counts a panic that the caller has already recovered, and logs it unless another was logged recently.
func (p *Panics) Record(kind string, value any, stack []byte) {
	if p.Add(kind, time.Now()) {
		p.log.Error("internal error; input skipped",
			"in", kind, "error", value, "stack", string(stack), "hint", "please report this bug")
	}
}

// Add counts a panic and reports whether it should be logged.
func (p *Panics) Add(kind string, now time.Time) (shouldLog bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.counts[kind]++
	p.lastPanic = now
	shouldLog = now.Sub(p.lastLogged) >= panicLogInterval
	if shouldLog {
		p.lastLogged = now
	}
	return shouldLog
}

// Counts returns the number of recovered panics by kind of input, such as a log line, or nil if there were none.
func (p *Panics) Counts() map[string]uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.counts) == 0 {
		return nil
	}
	return maps.Clone(p.counts)
}

// Status adds the panic counts to the status, and a warning if the last panic is recent.
func (p *Panics) Status(status *control.Status, warnings map[string]string) {
	status.Skipped = p.Counts()

	p.mu.Lock()
	defer p.mu.Unlock()
	if len(status.Skipped) == 0 || time.Since(p.lastPanic) >= EventLifetime {
		return
	}

	var counts []string
	for _, kind := range slices.Sorted(maps.Keys(status.Skipped)) {
		counts = append(counts, fmt.Sprintf("%s (%d)", kind, status.Skipped[kind]))
	}
	warnings["skipped"] = "the agent skipped work because of internal errors: " + strings.Join(counts, ", ") +
		"; please report this bug with the details from the agent's log"
}
