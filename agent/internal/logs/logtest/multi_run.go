package logtest

import (
	"context"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// MultiRun is a running multi-log input, such as a container, with the lines received from it.
type MultiRun struct {
	t           *testing.T
	Input       stream.Input
	Out         chan stream.Batch
	Stop        func()
	Checkpoints map[string][]byte
	Lines       []string
	ReadTimes   []time.Time
}

// StartMulti runs an input that consists of several logs.
func StartMulti(t *testing.T, in stream.Input, checkpoints map[string][]byte) *MultiRun {
	r := &MultiRun{t: t, Input: in, Out: make(chan stream.Batch), Checkpoints: map[string][]byte{}}
	maps.Copy(r.Checkpoints, checkpoints)

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.Input.Run(ctx, nil, r.Out) }()

	r.Stop = func() {
		cancel()
		select {
		case err := <-done:
			done <- err
			if err != nil {
				t.Errorf("Run: %v", err)
			}
		case <-time.After(Timeout):
			t.Fatal("Run did not return")
		}
	}
	t.Cleanup(r.Stop)
	return r
}

// WantLines receives batches until it has the expected number of lines, and then compares them.
func (r *MultiRun) WantLines(want ...string) {
	r.t.Helper()
	for len(r.Lines) < len(want) {
		select {
		case b := <-r.Out:
			r.commit(b)
		case <-time.After(Timeout):
			r.t.Fatalf("timed out with the lines %q, want %q; status %+v", r.Lines, want, r.Input.Status())
		}
	}
	WantEqualLines(r.t, r.Lines, want)
}

// commit records the lines and the checkpoint of a batch.
func (r *MultiRun) commit(b stream.Batch) {
	r.t.Helper()
	if id := r.Input.ID(); strings.HasPrefix(id, "docker:") && b.Parent != id {
		r.t.Errorf("Batch.Parent = %q, want %q", b.Parent, id)
	}

	if b.Checkpoint == nil {
		delete(r.Checkpoints, b.Input)
	} else {
		r.Checkpoints[b.Input] = b.Checkpoint
	}
	for _, line := range b.Lines {
		r.Lines = append(r.Lines, string(line))
		r.ReadTimes = append(r.ReadTimes, b.ReadTime)
	}
}

// WaitStatus waits until the input's status satisfies ok.
func (r *MultiRun) WaitStatus(what string, ok func(stream.Status) bool) {
	r.t.Helper()
	for deadline := time.Now().Add(Timeout); !ok(r.Input.Status()); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			r.t.Fatalf("timed out waiting for status %s: %+v", what, r.Input.Status())
		}
	}
}
