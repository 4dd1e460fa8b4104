package reread

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// TestRetainedLogsIncludeRecentRotatedFiles checks that the log comes first, followed by its rotated files, newest
// first. Old and unrelated files are omitted.
func TestRetainedLogsIncludeRecentRotatedFiles(t *testing.T) {
	dir := t.TempDir()
	for name, daysOld := range map[string]int{
		"mail.log":        0,
		"mail.log.1":      1,
		"mail.log.2.gz":   8,
		"mail.log.3.gz":   15,
		"mail.log.offset": 0,
		"other.log":       0,
		"mail.err":        0,
	} {
		logtest.WriteAgedFile(t, filepath.Join(dir, name), []byte("x\n"), time.Duration(daysOld)*24*time.Hour)
	}

	log := filepath.Join(dir, "mail.log")
	after := time.Now().AddDate(0, 0, -14)
	want := []string{log, log + ".1", log + ".2.gz"}

	for _, tt := range []struct {
		in   stream.Input
		want []string
	}{
		{tail.NewFile(log, tail.FileOptions{}), want},
		{tail.NewGlob(filepath.Join(dir, "mai?.log"), tail.GlobOptions{}), want},
		{tail.NewFile(filepath.Join(dir, "none"), tail.FileOptions{}), nil},
	} {
		files, journals, _ := RetainedLogs(tt.in, after)
		if !slices.Equal(files, tt.want) || journals != nil {
			t.Errorf("RetainedLogs(%s) = %q, %v; want %q and no journal", tt.in.ID(), files, journals, tt.want)
		}
	}
}

func TestRetainedLogsOfJournal(t *testing.T) {
	in := journal.New([]string{"postfix.service"}, journal.Options{})

	files, journals, _ := RetainedLogs(in, time.Now().AddDate(0, 0, -14))
	if files != nil || !slices.Equal(journals, []*journal.Input{in}) {
		t.Errorf("RetainedLogs(journal) = %q, %v; want only the journal", files, journals)
	}
}

func TestRetainedLogsOfStdin(t *testing.T) {
	in := tail.NewStdin(tail.StdinOptions{})

	files, journals, _ := RetainedLogs(in, time.Now().AddDate(0, 0, -14))
	if files != nil || journals != nil {
		t.Errorf("RetainedLogs(stdin) = %q, %v; want nothing", files, journals)
	}
}
