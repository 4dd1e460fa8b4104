package tail

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// TestSynchronizerKeepsFilesInStep reads files with very different line rates and checks that they advance together.
// Missing, unreadable and empty files must not block the others.
func TestSynchronizerKeepsFilesInStep(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	start := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
	const span = 5 * 3600
	for name, interval := range map[string]int{"busy.log": 1, "calm.log": 7, "rare.log": 200} {
		var b strings.Builder
		for s := 0; s < span; s += interval {
			fmt.Fprintf(&b, "%s %s\n", start.Add(time.Duration(s)*time.Second).Format(time.RFC3339), name)
		}
		b.WriteString("no stamp\n")
		logtest.AppendTo(t, at(name), b.String())
	}
	logtest.AppendTo(t, at("empty.log"), "")
	logtest.AppendTo(t, at("old.log"), start.Add(-24*time.Hour).Format(time.RFC3339)+" old.log\n")
	must(t, os.Mkdir(at("directory.log"), 0o755))
	synchronizer := NewSynchronizer(parseISOTimestamp)

	// The Synchronizer is shared by a glob, a missing file and a directory.
	opts := FileOptions{Synchronizer: synchronizer, PollInterval: 10 * time.Millisecond}
	missing := NewFile(at("missing"), opts)
	directory := NewFile(at("directory.log"), opts)
	r := startGlob(t, at("*.log"), nil, func(g *GlobOptions) { g.File.Synchronizer = synchronizer })
	go func() { _ = directory.Run(t.Context(), nil, nil) }()
	go func() { _ = missing.Run(t.Context(), nil, nil) }()

	reached := map[string]time.Time{}
	want := map[string]int{"busy.log": span, "calm.log": (span + 6) / 7, "rare.log": span / 200}
	r.waitFor("all files to be read", func() bool {
		for name, lines := range r.lines {
			if when, ok := parseISOTimestamp([]byte(lines[len(lines)-1]), time.Time{}); ok {
				reached[name] = when
			}
		}

		done := true
		for name, n := range want {
			done = done && len(r.lines[name]) == n+1
			for other, total := range want {
				// The other file's next line may be up to one line interval later.
				limit := 4*maxSyncSkew + time.Duration(span/total)*time.Second
				lead := reached[name].Sub(stream.Later(start, reached[other]))
				if len(r.lines[other]) < total && lead > limit {
					t.Fatalf("%s is %v ahead of %s, want at most %v", name, lead, other, limit)
				}
			}
		}
		return done && len(r.lines["old.log"]) == 1
	})

	r.waitFor("all files to leave the Synchronizer", func() bool {
		synchronizer.mu.Lock()
		defer synchronizer.mu.Unlock()
		return len(synchronizer.progress) == 0
	})
}
