package logtest

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

// Timeout is how long a test waits for an expected event.
const Timeout = time.Minute

// Run is a running input, with the lines and the checkpoint that the test has committed. The test takes the place of
// the agent: to commit a batch is to keep its lines and its checkpoint. A restart is a new Run from that checkpoint:
//
//	r := logtest.Start(t, in, nil)
//	r.WantLines("one", "two")
//	r.Stop()
//	r = logtest.Start(t, in, r.Checkpoint)
type Run struct {
	T      *testing.T
	Input  stream.Input
	Out    chan stream.Batch
	cancel context.CancelFunc
	Done   chan error // receives the result of Input.Run

	Lines      []string
	Checkpoint []byte
	Last       stream.Batch // the last committed batch
}

// Start runs an input until the test ends.
func Start(t *testing.T, in stream.Input, checkpointData []byte) *Run {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	r := &Run{
		T:          t,
		Input:      in,
		Out:        make(chan stream.Batch),
		cancel:     cancel,
		Done:       make(chan error, 1),
		Checkpoint: checkpointData,
	}
	go func() { r.Done <- in.Run(ctx, checkpointData, r.Out) }()
	t.Cleanup(r.Stop)
	return r
}

// Stop cancels Run. A batch that was about to be delivered is lost, as in a crash.
func (r *Run) Stop() {
	if r.cancel == nil {
		return
	}
	r.cancel()
	r.cancel = nil

	select {
	case err := <-r.Done:
		if err != nil {
			r.T.Errorf("Run: %v", err)
		}
	case <-time.After(Timeout):
		r.T.Error("Run did not return")
	}
}

// CommitNext receives a batch and commits it.
func (r *Run) CommitNext() stream.Batch {
	r.T.Helper()
	b, ok := r.Receive()
	if !ok {
		r.T.Fatalf("timed out waiting for a batch after %d lines; status %+v", len(r.Lines), r.Input.Status())
	}
	r.Commit(b)
	return b
}

// CommitUntil receives and commits batches until it has at least n lines in total.
func (r *Run) CommitUntil(n int) {
	r.T.Helper()
	for len(r.Lines) < n {
		r.CommitNext()
	}
}

// Receive returns the next batch without committing it, or false after Timeout.
func (r *Run) Receive() (stream.Batch, bool) {
	select {
	case b := <-r.Out:
		return b, true
	case err := <-r.Done:
		r.Done <- err
		r.T.Fatalf("Run returned early: %v", err)
	case <-time.After(Timeout):
	}
	return stream.Batch{}, false
}

// Commit validates a batch, and records its lines and its checkpoint.
func (r *Run) Commit(b stream.Batch) {
	r.T.Helper()
	if len(b.Lines) > stream.MaxBatchLines {
		r.T.Fatalf("got a batch of %d lines, want at most %d", len(b.Lines), stream.MaxBatchLines)
	}

	size := 0
	for _, l := range b.Lines {
		r.Lines = append(r.Lines, string(l))
		size += len(l)
	}
	if size > stream.MaxBatchBytes {
		r.T.Fatalf("got a batch of %d bytes, want at most %d", size, stream.MaxBatchBytes)
	}

	if b.Input != r.Input.ID() {
		r.T.Fatalf("Batch.Input = %q, want %q", b.Input, r.Input.ID())
	}
	if b.ReadTime.IsZero() {
		r.T.Fatal("Batch.ReadTime is zero, want the time of the read")
	}
	if _, err := stream.DecodeCheckpoint(b.Checkpoint); err != nil {
		r.T.Fatalf("DecodeCheckpoint(%s): %v", b.Checkpoint, err)
	}

	r.Checkpoint = b.Checkpoint
	r.Last = b
}

// WantLines receives batches until it has the expected number of lines and the input is caught up, and then compares
// the lines.
func (r *Run) WantLines(want ...string) {
	r.T.Helper()
	for len(r.Lines) < len(want) || !r.Last.CaughtUp {
		r.CommitNext()
	}
	WantEqualLines(r.T, r.Lines, want)
}

// WantEqualLines fails the test at the first difference between got and want.
func WantEqualLines(t *testing.T, got, want []string) {
	t.Helper()
	if slices.Equal(got, want) {
		return
	}

	i := 0
	for i < min(len(got), len(want)) && got[i] == want[i] {
		i++
	}
	around := func(lines []string) []string { return lines[max(0, i-2):min(i+3, len(lines))] }
	t.Fatalf("got %d lines, want %d; first difference at %d:\n got %.200q\nwant %.200q",
		len(got), len(want), i, around(got), around(want))
}

// WaitState commits batches until the input is in the given state.
func (r *Run) WaitState(state string) stream.Status {
	r.T.Helper()
	return r.WaitStatus(state, func(s stream.Status) bool { return s.State == state })
}

// WaitStatus commits batches until the input's status satisfies ok.
func (r *Run) WaitStatus(what string, ok func(stream.Status) bool) stream.Status {
	r.T.Helper()
	deadline := time.Now().Add(Timeout)
	for {
		s := r.Input.Status()
		if ok(s) {
			return s
		}
		if time.Now().After(deadline) {
			r.T.Fatalf("timed out waiting for status %s: %+v", what, s)
		}

		select {
		case b := <-r.Out:
			r.Commit(b)
		case <-time.After(5 * time.Millisecond):
		}
	}
}
