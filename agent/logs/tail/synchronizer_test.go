package tail

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
)

// A steadyLog has one line per interval, from logStart until logSpan later.
type steadyLog struct {
	name     string
	interval time.Duration
}

var logStart = time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)

const logSpan = 5 * time.Hour

// write writes the log to dir, followed by one line without a timestamp. It returns the number of lines with one.
func (l steadyLog) write(t *testing.T, dir string) (stamped int) {
	t.Helper()
	var text strings.Builder
	for offset := time.Duration(0); offset < logSpan; offset += l.interval {
		fmt.Fprintf(&text, "%s %s\n", logStart.Add(offset).Format(time.RFC3339), l.name)
		stamped++
	}
	text.WriteString("no stamp\n")
	logtest.AppendTo(t, filepath.Join(dir, l.name), text.String())
	return stamped
}

// timeReached returns the last timestamp in lines, or logStart if there is none.
func timeReached(lines []string) time.Time {
	for _, line := range slices.Backward(lines) {
		if at, ok := parseISOTimestamp([]byte(line), time.Time{}); ok {
			return at
		}
	}
	return logStart
}

// wantNotFarBehind checks that r has not read any of logs much further than the given one.
func wantNotFarBehind(r *globRun, log steadyLog, logs []steadyLog) {
	r.t.Helper()
	// The log's next line may be up to one interval later than its last one.
	limit := 4*maxSyncSkew + log.interval
	reached := timeReached(r.lines[log.name])

	for _, other := range logs {
		if lead := timeReached(r.lines[other.name]).Sub(reached); lead > limit {
			r.t.Fatalf("%s is %v ahead of %s, want at most %v", other.name, lead, log.name, limit)
		}
	}
}

// TestSynchronizerKeepsFilesInStep reads files with very different line rates and checks that they advance together.
// Missing, unreadable and empty files must not block the others.
func TestSynchronizerKeepsFilesInStep(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	logs := []steadyLog{{"busy.log", time.Second}, {"calm.log", 7 * time.Second}, {"rare.log", 200 * time.Second}}
	stampedLines := map[string]int{}
	for _, log := range logs {
		stampedLines[log.name] = log.write(t, dir)
	}
	logtest.AppendTo(t, at("empty.log"), "")
	logtest.AppendTo(t, at("old.log"), logStart.Add(-24*time.Hour).Format(time.RFC3339)+" old.log\n")
	must(t, os.Mkdir(at("directory.log"), 0o755))
	synchronizer := NewSynchronizer(parseISOTimestamp)

	// The Synchronizer is shared by a glob, a missing file and a directory.
	opts := FileOptions{Synchronizer: synchronizer, PollInterval: 10 * time.Millisecond}
	missing := NewFile(at("missing"), opts)
	directory := NewFile(at("directory.log"), opts)
	r := startGlob(t, at("*.log"), func(g *GlobOptions) { g.File.Synchronizer = synchronizer })
	go func() { _ = directory.Run(t.Context(), nil, nil) }()
	go func() { _ = missing.Run(t.Context(), nil, nil) }()

	// The condition is evaluated after every batch.
	r.waitFor("all files to be read", func() bool {
		done := len(r.lines["old.log"]) == 1
		for _, log := range logs {
			read := len(r.lines[log.name])
			if read < stampedLines[log.name] {
				wantNotFarBehind(r, log, logs)
			}
			done = done && read == stampedLines[log.name]+1
		}
		return done
	})

	r.waitFor("all files to leave the Synchronizer", func() bool {
		synchronizer.mu.Lock()
		defer synchronizer.mu.Unlock()
		return len(synchronizer.progress) == 0
	})
}
