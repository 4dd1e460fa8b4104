package reread

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// TestRetainedLogsIncludeRecentRotatedFiles checks that the log comes first, followed by its rotated files, newest
// first. Old and unrelated files are omitted.
func TestRetainedLogsIncludeRecentRotatedFiles(t *testing.T) {
	dir := t.TempDir()
	for name, days := range map[string]int{
		"mail.log":        0,
		"mail.log.1":      1,
		"mail.log.2.gz":   8,
		"mail.log.3.gz":   15,
		"mail.log.offset": 0,
		"other.log":       0,
		"mail.err":        0,
	} {
		logtest.WriteAgedFile(t, filepath.Join(dir, name), []byte("x\n"), time.Duration(days)*24*time.Hour)
	}

	log := filepath.Join(dir, "mail.log")
	after := time.Now().AddDate(0, 0, -14)
	for pattern, want := range map[string][]string{
		log:                            {log, log + ".1", log + ".2.gz"},
		filepath.Join(dir, "mai?.log"): {log, log + ".1", log + ".2.gz"},
		filepath.Join(dir, "none"):     nil,
	} {
		var in stream.Input = tail.NewFile(pattern, tail.FileOptions{})
		if tail.IsGlob(pattern) {
			in = tail.NewGlob(pattern, tail.GlobOptions{})
		}
		files, journals, _ := RetainedLogs(in, after)
		if !slices.Equal(files, want) || journals != nil {
			t.Errorf("RetainedLogs(%s) = %q, %v; want %q and no journal", pattern, files, journals, want)
		}
	}

	j := journal.New([]string{"postfix.service"}, journal.Options{})
	if files, journals, _ := RetainedLogs(j, after); files != nil || len(journals) != 1 || journals[0] != j {
		t.Errorf("RetainedLogs(journal) = %q, %v; want only the journal", files, journals)
	}

	if files, journals, _ := RetainedLogs(tail.NewStdin(tail.StdinOptions{}), after); files != nil || journals != nil {
		t.Errorf("RetainedLogs(stdin) = %q, %v; want nothing", files, journals)
	}
}
