// Package tasktest has helpers for tests of functions that run under a supervisor.
package tasktest

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
)

// timeout is how long the helpers wait before they fail a test that would otherwise hang.
const timeout = 2 * time.Minute

const injectedPanicValue = "injected panic"

// A Fault injects a panic into a callback. The zero value is disarmed.
type Fault struct{ armed atomic.Bool }

// Arm makes the next call of Check panic.
func (f *Fault) Arm() { f.armed.Store(true) }

// Check panics once after each call of Arm.
func (f *Fault) Check() {
	if f.armed.CompareAndSwap(true, false) {
		panic(injectedPanicValue)
	}
}

// A Task is a function that runs in its own goroutine.
type Task struct {
	tb    testing.TB
	done  chan struct{}
	panic any // value that the task panicked with; set when done is closed, cleared by WantPanic
}

// Start calls run in a new goroutine and stops it when the test ends. The test fails if run panics and WantPanic is not
// called.
func Start(t testing.TB, run func(context.Context)) *Task {
	started := &Task{tb: t, done: make(chan struct{})}
	go func() {
		defer close(started.done)
		defer func() { started.panic = recover() }()
		run(t.Context())
	}()

	t.Cleanup(func() {
		<-started.done
		if started.panic != nil {
			t.Errorf("unexpected panic: %v", started.panic)
		}
	})
	return started
}

// WantPanic waits for the task to end and fails the test unless it ended with the panic that a Fault injected.
func (t *Task) WantPanic() {
	t.tb.Helper()
	select {
	case <-t.done:
	case <-time.After(timeout):
		t.tb.Fatal("the task did not end")
	}

	value := t.panic
	t.panic = nil
	if p, ok := value.(*task.Panic); ok {
		value = p.Value
	}
	if value != injectedPanicValue {
		t.tb.Fatalf("the task ended with %v, want the injected panic", value)
	}
}

// Await polls until ok returns true.
func Await(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(timeout); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timeout while waiting for %s", what)
		}
	}
}
