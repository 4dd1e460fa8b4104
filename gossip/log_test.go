package gossip

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// testLogWriter receives memberlist's log lines, and has a clock that the test controls.
type testLogWriter struct {
	t      *testing.T
	writer *memberlistLogWriter
	out    bytes.Buffer
	count  counters
	now    time.Time
}

func newTestLogWriter(t *testing.T) *testLogWriter {
	w := &testLogWriter{t: t, now: time.Unix(1e9, 0)}
	w.writer = &memberlistLogWriter{
		log:      slog.New(slog.NewTextHandler(&w.out, nil)),
		counters: &w.count,
		panics:   &panicHandler{},
		limit:    newLogLimiter(logRefillInterval, logBurst),
	}
	w.writer.limit.now = func() time.Time { return w.now }
	return w
}

// write passes a line of memberlist to the writer, and returns what it logs.
func (w *testLogWriter) write(line string) string {
	w.t.Helper()
	w.out.Reset()
	n, err := w.writer.Write([]byte(line))
	if n != len(line) || err != nil {
		w.t.Fatalf("Write(%q) = %d, %v, want %d, nil", line, n, err, len(line))
	}
	return w.out.String()
}

func TestMemberlistLogIsSanitizedAndRateLimited(t *testing.T) {
	t.Run("hostile text", func(t *testing.T) {
		w := newTestLogWriter(t)

		logged := w.write("[WARN] memberlist: hostile\n\x1b[31m line " + strings.Repeat("x", 1000) + "\n")

		if strings.Count(logged, "\n") != 1 || strings.Contains(logged, "\x1b") {
			t.Errorf("logged %q, want one line without control characters", logged)
		}
		if len(logged) > 2*maxLogLineLen {
			t.Errorf("logged %d bytes, want at most %d", len(logged), 2*maxLogLineLen)
		}
		if !strings.Contains(logged, "level=WARN") {
			t.Errorf("logged %q, want a warning", logged)
		}
	})

	t.Run("debug line", func(t *testing.T) {
		w := newTestLogWriter(t)
		if logged := w.write("[DEBUG] memberlist: chatter\n"); logged != "" {
			t.Errorf("logged %q, want nothing", logged)
		}
	})

	t.Run("flood", func(t *testing.T) {
		const lines = 1000
		const wantDropped = lines - logBurst
		w := newTestLogWriter(t)

		// A debug line does not count towards the limit.
		w.write("[DEBUG] memberlist: chatter\n")
		loggedLines := 0
		for range lines {
			logged := w.write("[ERR] memberlist: flood\n")
			loggedLines += strings.Count(logged, "\n")
		}
		if loggedLines != logBurst {
			t.Errorf("logged %d of %d lines, want %d", loggedLines, lines, logBurst)
		}
		if got := w.count.logDropped.Load(); got != wantDropped {
			t.Errorf("logDropped = %d, want %d", got, wantDropped)
		}

		// The next line that is logged says how many were dropped.
		w.now = w.now.Add(logRefillInterval)
		logged := w.write("[INFO] memberlist: later\n")
		want := fmt.Sprintf("left_out=%d", wantDropped)
		if !strings.Contains(logged, want) || strings.Count(logged, "\n") != 1 {
			t.Errorf("logged %q after the flood, want one line with %s", logged, want)
		}
	})

	t.Run("malformed lines cause no panic", func(t *testing.T) {
		w := newTestLogWriter(t)
		for _, line := range []string{"", "\n", "[", "[]", "]", "[ERR"} {
			w.write(line)
		}
	})
}
