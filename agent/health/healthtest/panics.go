// Package healthtest fails a test in which the agent has panicked, also if it has recovered.
package healthtest

import (
	"bytes"
	"io"
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"testing"
)

// panicLine matches the log line about a recovered panic, or the first line of a crash.
var panicLine = regexp.MustCompile(`(?m)^(.* stack="goroutine |panic: |fatal error: )`)

const maxTraceSize = 16 << 10

// Logger returns a logger that discards everything but panics; see WatchPanics.
func Logger(t testing.TB) *slog.Logger {
	return slog.New(slog.NewTextHandler(WatchPanics(t), &slog.HandlerOptions{Level: slog.LevelError}))
}

// WatchPanics returns a writer for the log of an agent. If the log has a panic, the test fails with its trace when it
// ends. Call it before starting the agent, so that the check runs after the agent's own cleanup.
func WatchPanics(t testing.TB) io.Writer {
	w := new(watcher)
	t.Cleanup(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.hasPanic {
			unquote := strings.NewReplacer(`\n`, "\n", `\t`, "\t")
			t.Errorf("the agent has panicked:\n%s", unquote.Replace(string(w.text)))
		}
	})
	return w
}

type watcher struct {
	mu       sync.Mutex
	hasPanic bool
	text     []byte // the log from the first panic on, or else its incomplete last line
}

func (w *watcher) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.text = append(w.text, p...)
	start := bytes.LastIndexByte(w.text, '\n') + 1
	if match := panicLine.FindIndex(w.text); match != nil {
		w.hasPanic = true
		start = match[0]
	}
	w.text = w.text[start:min(len(w.text), start+maxTraceSize)]
	return len(p), nil
}
