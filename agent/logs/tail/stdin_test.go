package tail

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/pace"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

func TestStdinDeliversLinesUntilEOF(t *testing.T) {
	rd, wr, err := os.Pipe()
	must(t, err)
	defer rd.Close()
	r := logtest.Start(t, NewStdin(StdinOptions{File: rd}), nil)
	write := func(s string) {
		t.Helper()
		_, err := io.WriteString(wr, s)
		must(t, err)
	}

	if b := r.CommitNext(); !b.CaughtUp || len(b.Lines) != 0 {
		t.Fatalf("first batch = %+v, want an empty one with CaughtUp", b)
	}

	write("one\r\ntwo\nthr")
	r.WantLines("one", "two")
	write("ee\n\n")
	r.WantLines("one", "two", "three", "")

	long := strings.Repeat("x", 3*stream.MaxLine)
	go func() {
		io.WriteString(wr, long+"\nlast, without newline")
		wr.Close()
	}()
	r.WantLines("one", "two", "three", "", long[:stream.MaxLine], "last, without newline")

	s := r.WaitState(stream.Ended)
	if s.Truncated != 1 || s.Lines != 6 {
		t.Errorf("Truncated = %d, Lines = %d; want 1, 6", s.Truncated, s.Lines)
	}
	logtest.WantContains(t, "Detail", s.Detail, "closed")
	if err := <-r.Done; err != nil {
		t.Errorf("Run: %v", err)
	}
	r.Done <- nil // for Stop
}

func TestStdinReportsUnreadPipeBytesAsLag(t *testing.T) {
	rd, wr, err := os.Pipe()
	must(t, err)
	defer rd.Close()
	defer wr.Close()
	r := logtest.Start(t, NewStdin(StdinOptions{File: rd}), nil)
	r.CommitNext()

	_, err = io.WriteString(wr, "one\n")
	must(t, err)
	r.WantLines("one")
	r.WaitStatus("read", func(s stream.Status) bool { return s.Lag == 0 && s.State == stream.Following })

	// With no reader running, a line stays in the pipe.
	r.Stop()
	io.WriteString(wr, "two\n")
	in := NewStdin(StdinOptions{File: rd})
	in.status.SetState(stream.Reading, "")
	if s := in.Status(); s.Lag != 4 {
		t.Errorf("Lag with 4 bytes in the pipe = %d, want 4", s.Lag)
	}
}

func TestStdinRejectsRegularFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	must(t, os.WriteFile(path, []byte("one\n"), 0o600))
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()

	in := NewStdin(StdinOptions{File: f})
	err = in.Run(context.Background(), nil, nil)

	if err == nil {
		t.Fatal("Run on a regular file succeeded, want an error")
	}
	logtest.WantContains(t, "error", hint.Text(err), "replay")
	if got := in.Status().State; got != stream.Failed {
		t.Errorf("State = %q, want %q", got, stream.Failed)
	}
}

// The input never has a pause of stdinIdleDelay that the reader could notice between two paced reads.
func TestStdinDeliversSteadyLinesBeforeBatchIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rd, wr, err := os.Pipe()
		must(t, err)
		defer rd.Close()
		defer wr.Close()

		out := make(chan stream.Batch)
		to := stream.NewOutput("stdin", out, slog.New(slog.DiscardHandler), new(stream.StatusHolder))
		r := &stdinReader{Output: to, zones: record.NewZoneDetector(nil, nil)}
		readPacer := pace.New(steadyInput{wr})
		for range 100 { // use up the reads that a quiet input may make in a burst
			readPacer.RecordRead(0)
		}

		go r.read(t.Context(), int(rd.Fd()), readPacer)
		if b := <-out; len(b.Lines) > 3 || !b.CaughtUp {
			t.Errorf("first batch: %d lines, CaughtUp %v; want at most 3, true", len(b.Lines), b.CaughtUp)
		}
	})
}

// steadyInput writes a line to a pipe whenever it is asked for one.
type steadyInput struct{ pipe *os.File }

func (in steadyInput) IsReadable() bool {
	time.Sleep(time.Millisecond)
	_, err := in.pipe.WriteString("line\n")
	return err == nil
}

func (in steadyInput) WaitReadable(time.Time) bool { return in.IsReadable() }

func TestStdinDecodesRecords(t *testing.T) {
	rd, wr, err := os.Pipe()
	must(t, err)
	defer rd.Close()
	untrusted := logtest.JournalJSON("_UID", "1000")
	fromRoot := logtest.JournalJSON() // has the message "hello"
	_, err = wr.WriteString("odd\n" + untrusted + fromRoot)
	must(t, err)
	defer wr.Close()

	r := logtest.Start(t, NewStdin(StdinOptions{File: rd}), nil)
	r.WantLines("odd", "2026-11-22T03:07:00.774834Z mx1 postfix/smtpd[4711]: hello")
	r.Stop()
}
