package logtest

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

// MultiRun is a running multi-log input, such as a container, with the lines received from it.
type MultiRun struct {
	*Run
	Checkpoints map[string][]byte // by input ID; replaces Run.Checkpoint
	ReadTimes   []time.Time       // Batch.ReadTime for each of Lines
}

// StartMulti runs an input that consists of several logs.
func StartMulti(t *testing.T, in stream.Input, checkpoints map[string][]byte) *MultiRun {
	r := &MultiRun{Run: Start(t, in, nil), Checkpoints: map[string][]byte{}}
	maps.Copy(r.Checkpoints, checkpoints)
	return r
}

// WantLines receives batches until it has the expected number of lines, and then compares them.
func (r *MultiRun) WantLines(want ...string) {
	r.T.Helper()
	for len(r.Lines) < len(want) {
		select {
		case b := <-r.Out:
			r.commit(b)
		case <-time.After(Timeout):
			r.T.Fatalf("timed out with the lines %q, want %q; status %+v", r.Lines, want, r.Input.Status())
		}
	}
	WantEqualLines(r.T, r.Lines, want)
}

// commit records the lines and the checkpoint of a batch.
func (r *MultiRun) commit(b stream.Batch) {
	r.T.Helper()
	if id := r.Input.ID(); strings.HasPrefix(id, "docker:") && b.Parent != id {
		r.T.Errorf("Batch.Parent = %q, want %q", b.Parent, id)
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
	r.T.Helper()
	for deadline := time.Now().Add(Timeout); !ok(r.Input.Status()); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			r.T.Fatalf("timed out waiting for status %s: %+v", what, r.Input.Status())
		}
	}
}
