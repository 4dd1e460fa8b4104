package tail

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// nextLines returns the next batch that has lines.
func nextLines(r *logtest.Run) stream.Batch {
	r.T.Helper()
	for {
		b, ok := r.Receive()
		if !ok {
			r.T.Fatalf("timed out waiting for a batch; status %+v", r.Input.Status())
		}
		if len(b.Lines) > 0 {
			return b
		}
		r.Commit(b)
	}
}

// TestFileDetectsTimeZoneAndPersistsIt follows an initially empty log on a host in India, to which a container writes
// in UTC.
func TestFileDetectsTimeZoneAndPersistsIt(t *testing.T) {
	path := t.TempDir() + "/mail.log"
	logtest.AppendTo(t, path, "")
	opts := FileOptions{
		ParseTimestamp: logtest.ParseTimestamp,
		HostZone:       logtest.LoadLocation(t, "Asia/Kolkata"),
		PollInterval:   10 * time.Millisecond,
	}
	r := logtest.Start(t, NewFile(path, opts), nil)
	r.WaitStatus("waiting or following", func(s stream.Status) bool {
		return s.State == stream.Following || s.State == stream.Waiting
	})

	// Each line is read as soon as it is written, so its age reveals the zone. India is 5h30m ahead of UTC.
	for i := range 25 {
		written := time.Now().Truncate(time.Second)
		logtest.AppendTo(t, path, logtest.SyslogLine(written, "x")+"\n")
		b := nextLines(r)
		if len(b.Lines) != 1 {
			t.Fatalf("line %d: got a batch of %d lines, want 1", i, len(b.Lines))
		}
		at, ok := logtest.ParseTimestamp(b.Lines[0], b.ReadTime)
		if !ok || !at.Equal(written) {
			t.Fatalf("line %d was parsed as %s, want %s", i, at, written)
		}
		r.Commit(b)
	}
	logtest.WantContains(t, "TimeZoneNote", r.Input.Status().TimeZoneNote, "5h30m behind")

	// After a restart, the zone from the checkpoint applies to lines that were written in the meantime.
	r.Stop()
	at := time.Now().Add(-10 * time.Second)
	logtest.AppendTo(t, path, strings.Repeat(logtest.SyslogLine(at, "x")+"\n", 30))
	r = logtest.Start(t, NewFile(path, opts), r.Checkpoint)
	b := nextLines(r)
	got, ok := logtest.ParseTimestamp(b.Lines[0], b.ReadTime)
	if !ok || at.Sub(got).Abs() > time.Second {
		t.Fatalf("after the restart, %q was parsed as %s, want %s", b.Lines[0], got, at)
	}
}

func TestFileMarksOnlyExistingLinesAsBacklog(t *testing.T) {
	for _, exists := range []bool{true, false} {
		path := t.TempDir() + "/mail.log"
		if exists {
			logtest.AppendTo(t, path, strings.Repeat("old\n", stream.MaxBatchLines+1))
		}

		r := logtest.Start(t, NewFile(path, FileOptions{PollInterval: 10 * time.Millisecond}), nil)
		for exists && !r.Last.CaughtUp {
			if b := r.CommitNext(); !b.IsBacklog {
				t.Errorf("%d existing lines are not marked as backlog, want them marked", len(b.Lines))
			}
		}
		if !exists {
			r.WaitState(stream.Waiting)
		}

		logtest.AppendTo(t, path, "new\n")
		if nextLines(r).IsBacklog {
			t.Errorf("file existed: %t; a new line is marked as backlog, want it live", exists)
		}
	}
}
