// Package diskio limits how long a caller waits for a hung disk. File operations cannot be canceled, so they run in
// other goroutines and complete when the disk responds again.
package diskio

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// ErrStalled indicates that an operation has not completed yet. It may still succeed.
var ErrStalled = errors.New("the disk is not responding")

// A Call is a file operation that runs in the background.
type Call struct {
	done chan struct{}
	err  error
}

// Go calls f in a new goroutine. A panic in f becomes the error of the call.
func Go(f func() error) *Call {
	c := &Call{done: make(chan struct{})}
	go c.run(f)
	return c
}

// Done reports whether the call has completed.
func (c *Call) Done() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// Wait returns the result of the call, or ErrStalled if the call does not complete within the timeout.
func (c *Call) Wait(timeout time.Duration) error {
	select {
	case <-c.done:
	case <-time.After(timeout):
	}
	if !c.Done() {
		return ErrStalled
	}
	return c.err
}

func (c *Call) run(f func() error) {
	defer close(c.done)
	defer func() {
		if v := recover(); v != nil {
			c.err = fmt.Errorf("internal error: %v", v)
		}
	}()
	c.err = f()
}

// A Queue replaces and removes files, one at a time. The zero value is ready to use.
type Queue struct {
	mu           sync.Mutex
	waiting      []*queuedCall
	runningSince time.Time // start of the current operation; zero if there is none
}

type queuedCall struct {
	Call
	path string
	f    func() error
}

// Do queues f, which must replace or remove the file at path, and returns its result. f supersedes an operation on the
// same file that has not started yet, which bounds the length of the queue.
//
// The timeout counts from the start of the operation that is running, so further callers do not wait for a disk that is
// known to hang. If Do returns ErrStalled, f stays queued.
func (q *Queue) Do(path string, timeout time.Duration, f func() error) error {
	q.mu.Lock()
	i := slices.IndexFunc(q.waiting, func(call *queuedCall) bool { return call.path == path })
	if i < 0 {
		i = len(q.waiting)
		q.waiting = append(q.waiting, &queuedCall{Call: Call{done: make(chan struct{})}, path: path})
	}
	call := q.waiting[i]
	call.f = f

	if q.runningSince.IsZero() {
		q.runningSince = time.Now() // the queue was idle, so no goroutine is draining it
		go q.drain()
	}
	timeout -= time.Since(q.runningSince)
	q.mu.Unlock()

	return call.Wait(timeout)
}

// Busy reports whether an operation is queued or running.
func (q *Queue) Busy() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.runningSince.IsZero()
}

// drain runs the queued operations until there are none left.
func (q *Queue) drain() {
	for c := q.next(); c != nil; c = q.next() {
		c.run(c.f)
	}
}

// next removes the oldest operation from the queue. It returns nil, and marks the queue as idle, if it is empty.
func (q *Queue) next() *queuedCall {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 {
		q.runningSince = time.Time{}
		return nil
	}

	c := q.waiting[0]
	q.waiting = slices.Delete(q.waiting, 0, 1)
	q.runningSince = time.Now()
	return c
}
