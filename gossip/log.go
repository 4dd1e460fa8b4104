package gossip

import (
	"bytes"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// memberlistLogWriter forwards memberlist's log lines, of the form "[LEVEL] memberlist: text", to slog. Remote hosts
// can trigger such lines, so they are truncated, quoted and limited to 20 per minute. The next logged line reports how
// many were suppressed.
type memberlistLogWriter struct {
	log      *slog.Logger
	counters *counters
	panics   *panicHandler
	limit    logLimiter
}

const (
	logBurst          = 20
	logRefillInterval = 3 * time.Second
	maxLogLineLen     = 300
)

func (w *memberlistLogWriter) Write(line []byte) (int, error) {
	defer w.panics.recoverPanic()

	level, text := parseLogLine(line)
	ctx := context.Background()
	if !w.log.Enabled(ctx, level) {
		return len(line), nil
	}

	suppressed, ok := w.limit.allow()
	if !ok {
		w.counters.logDropped.Add(1)
		return len(line), nil
	}

	args := []any{"text", string(text[:min(len(text), maxLogLineLen)])}
	if suppressed > 0 {
		args = append(args, "left_out", suppressed)
	}
	w.log.Log(ctx, level, "memberlist", args...)
	return len(line), nil
}

// parseLogLine returns the text of one of memberlist's log lines, and the level at which to log it. The line
// "[ERR] memberlist: Failed to send ping" yields slog.LevelWarn and "Failed to send ping".
func parseLogLine(line []byte) (level slog.Level, text []byte) {
	level = slog.LevelInfo
	text = bytes.TrimSpace(line)
	tag, rest, found := bytes.Cut(text, []byte("]"))
	if found && bytes.HasPrefix(tag, []byte("[")) {
		switch string(tag[1:]) {
		case "DEBUG":
			level = slog.LevelDebug
		case "WARN", "ERR", "ERROR":
			// Log memberlist's errors as warnings, because they are caused by the network or a peer, not by this node.
			level = slog.LevelWarn
		}
		text = bytes.TrimSpace(rest)
	}
	text = bytes.TrimPrefix(text, []byte("memberlist: "))

	switch {
	case bytes.HasPrefix(text, []byte("Refuting a dead message")):
		// This message is normal after a restart, until the peers learn that this node is back.
		level = slog.LevelDebug
	case bytes.HasPrefix(text, []byte("Conflicting address")):
		// This message is normal after a change of address. conflictResolver logs a name that two nodes use.
		level = slog.LevelDebug
	}
	return level, text
}

// A logLimiter limits the rate of log messages.
type logLimiter struct {
	tokens     *rate.Limiter
	now        func() time.Time
	suppressed atomic.Uint64
}

func newLogLimiter(interval time.Duration, burst int) logLimiter {
	return logLimiter{tokens: rate.NewLimiter(rate.Every(interval), burst), now: time.Now}
}

// allow reports whether a message may be logged, and if so, how many were suppressed since the previous one.
func (l *logLimiter) allow() (suppressed uint64, ok bool) {
	if !l.tokens.AllowN(l.now(), 1) {
		l.suppressed.Add(1)
		return 0, false
	}
	return l.suppressed.Swap(0), true
}
