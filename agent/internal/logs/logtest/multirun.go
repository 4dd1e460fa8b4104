package logtest

import (
	"context"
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
	f := &MultiRun{t: t, Input: in, Out: make(chan stream.Batch), Checkpoints: map[string][]byte{}}
	for id, m := range checkpoints {
		f.Checkpoints[id] = m
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f.Input.Run(ctx, nil, f.Out) }()
	f.Stop = func() {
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
	t.Cleanup(f.Stop)
	return f
}

// WantLines receives batches until it has the expected number of lines, and then compares them.
func (f *MultiRun) WantLines(want ...string) {
	f.t.Helper()
	for len(f.Lines) < len(want) {
		select {
		case b := <-f.Out:
			if strings.HasPrefix(f.Input.ID(), "docker:") && b.Parent != f.Input.ID() {
				f.t.Errorf("batch has parent %q", b.Parent)
			}
			if b.Checkpoint == nil {
				delete(f.Checkpoints, b.Input)
			} else {
				f.Checkpoints[b.Input] = b.Checkpoint
			}
			for _, l := range b.Lines {
				f.Lines = append(f.Lines, string(l))
				f.ReadTimes = append(f.ReadTimes, b.ReadTime)
			}
		case <-time.After(Timeout):
			f.t.Fatalf("got %q, want %q\n%+v", f.Lines, want, f.Input.Status())
		}
	}
	WantEqualLines(f.t, f.Lines, want)
}

// WaitStatus waits until the input's status satisfies ok.
func (f *MultiRun) WaitStatus(what string, ok func(stream.Status) bool) {
	f.t.Helper()
	for deadline := time.Now().Add(Timeout); !ok(f.Input.Status()); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			f.t.Fatalf("timed out waiting for status %s: %+v", what, f.Input.Status())
		}
	}
}
