package gossip

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestMemberlistLogIsSanitizedAndRateLimited(t *testing.T) {
	var out bytes.Buffer
	var count counters
	now := time.Unix(1e9, 0)
	w := &memberlistLogWriter{log: slog.New(slog.NewTextHandler(&out, nil)), counters: &count, panics: &panicHandler{}}
	w.limit = newLogLimiter(logRefillInterval, logBurst)
	w.limit.now = func() time.Time { return now }
	writeLine := func(s string) {
		if n, err := w.Write([]byte(s)); n != len(s) || err != nil {
			t.Fatalf("Write(%q) = %d, %v, want %d, nil", s, n, err, len(s))
		}
	}

	writeLine("[WARN] memberlist: hostile\n\x1b[31m line " + strings.Repeat("x", 1000) + "\n")
	line := out.String()
	if strings.Count(line, "\n") != 1 || strings.Contains(line, "\x1b") {
		t.Errorf("logged %q, want one line without control characters", line)
	}
	if len(line) > 2*maxLogLineLen {
		t.Errorf("logged %d bytes, want at most %d", len(line), 2*maxLogLineLen)
	}
	if !strings.Contains(line, "level=WARN") {
		t.Errorf("logged %q, want a warning", line)
	}

	out.Reset()
	writeLine("[DEBUG] memberlist: chatter\n")
	if out.Len() > 0 {
		t.Errorf("logged %q for a debug line, want nothing", out.String())
	}

	for range 1000 {
		writeLine("[ERR] memberlist: flood\n")
	}
	logged := strings.Count(out.String(), "\n")
	if logged != logBurst-1 {
		t.Errorf("logged %d of 1000 lines, want %d", logged, logBurst-1)
	}
	if got := count.logDropped.Load(); got != uint64(1000-logged) {
		t.Errorf("logDropped = %d, want %d", got, 1000-logged)
	}

	out.Reset()
	now = now.Add(logRefillInterval)
	writeLine("[INFO] memberlist: later\n")
	if s := out.String(); !strings.Contains(s, "left_out=981") || strings.Count(s, "\n") != 1 {
		t.Errorf("logged %q after the flood, want one line with left_out=981", s)
	}

	// Malformed lines must not cause a panic.
	for _, s := range []string{"", "\n", "[", "[]", "]", "[ERR"} {
		writeLine(s)
	}
}
