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

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

func TestStdinDeliversLinesUntilEOF(t *testing.T) {
	rd, wr, err := os.Pipe()
	must(t, err)
	defer rd.Close()
	r := startInput(t, NewStdin(StdinOptions{File: rd}), nil)
	write := func(s string) {
		t.Helper()
		_, err := io.WriteString(wr, s)
		must(t, err)
	}
	if b := r.commitNext(); !b.CaughtUp || len(b.Lines) != 0 {
		t.Fatalf("first batch %+v", b)
	}
	write("one\r\ntwo\nthr")
	r.wantLines("one", "two")
	write("ee\n\n")
	r.wantLines("one", "two", "three", "")
	long := strings.Repeat("x", 3*maxLine)
	go func() {
		io.WriteString(wr, long+"\nlast, without newline")
		wr.Close()
	}()
	r.wantLines("one", "two", "three", "", long[:maxLine], "last, without newline")
	s := r.waitStatus("ended", func(s Status) bool { return s.State == Ended })
	if s.Truncated != 1 || s.Lines != 6 || !strings.Contains(s.Detail, "closed") {
		t.Errorf("status %+v", s)
	}
	if err := <-r.done; err != nil {
		t.Errorf("Run: %v", err)
	}
	r.done <- nil
}

func TestStdinReportsUnreadPipeBytesAsLag(t *testing.T) {
	rd, wr, err := os.Pipe()
	must(t, err)
	defer rd.Close()
	defer wr.Close()
	r := startInput(t, NewStdin(StdinOptions{File: rd}), nil)
	r.commitNext()
	_, err = io.WriteString(wr, "one\n")
	must(t, err)
	r.wantLines("one")
	r.waitStatus("read", func(s Status) bool { return s.Lag == 0 && s.State == Following })
	r.stop()
	io.WriteString(wr, "two\n")
	in := NewStdin(StdinOptions{File: rd})
	in.status.current.State = Reading
	if s := in.Status(); s.Lag != 4 {
		t.Errorf("status %+v", s)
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
	if err == nil || !strings.Contains(hint.Text(err), "replay") || in.Status().State != Failed {
		t.Errorf("%v, %+v", err, in.Status())
	}
}

// The input never has a pause of stdinIdleDelay that the reader could notice between two paced reads.
func TestStdinDeliversSteadyLinesBeforeBatchIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rd, wr, err := os.Pipe()
		must(t, err)
		defer rd.Close()
		defer wr.Close()
		out := make(chan Batch)
		to := newOutput("stdin", out, slog.New(slog.DiscardHandler), new(statusHolder))
		r := &stdinReader{output: to, zones: record.NewZoneDetector(nil, nil)}
		pace := newPacer(steadyInput{wr})
		pace.credit = 0
		go r.read(t.Context(), int(rd.Fd()), pace)
		if b := <-out; len(b.Lines) > 3 || !b.CaughtUp {
			t.Errorf("the first batch has %d lines; caught up: %v", len(b.Lines), b.CaughtUp)
		}
	})
}

// steadyInput writes a line to a pipe whenever it is asked for one.
type steadyInput struct{ pipe *os.File }

func (in steadyInput) isReadable() bool {
	time.Sleep(time.Millisecond)
	_, err := in.pipe.WriteString("line\n")
	return err == nil
}

func (in steadyInput) waitReadable(time.Time) bool { return in.isReadable() }

func TestStdinDecodesRecords(t *testing.T) {
	rd, wr, err := os.Pipe()
	must(t, err)
	defer rd.Close()
	_, err = wr.WriteString(journalJSON("_UID", "1000") + journalJSON())
	must(t, err)
	defer wr.Close()

	r := startInput(t, NewStdin(StdinOptions{File: rd}), nil)
	r.wantLines("2026-11-22T03:07:00.774834Z mx1 postfix/smtpd[4711]: hello")
	r.stop()
}
