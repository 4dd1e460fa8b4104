package store

import (
	"errors"
	"time"

	"github.com/mxshield/mxshield/agent/lib/diskio"
)

// This file limits how long commands wait for a hung disk.

const (
	// StallTimeout is how long a write may take before the disk is reported as not responding.
	StallTimeout = 5 * time.Second
	// readTimeout is how long a query waits for the state file before it continues without the stored records.
	readTimeout = time.Second
)

// await returns the result of call. It waits as long as commits make progress, and returns diskio.ErrStalled once one
// of them has taken StallTimeout.
func (w *Writer) await(call *diskio.Call) error {
	for !call.Done() {
		err := call.Wait(StallTimeout - w.file.commitDuration())
		if w.isWriteStalled() {
			return err // ErrStalled, unless the call has just completed
		}
	}
	return call.Wait(0) // only fetches the result
}

func (w *Writer) isWriteStalled() bool { return w.file.commitDuration() >= StallTimeout }

// writeError returns the reason why changes are not being saved, or nil.
func (w *Writer) writeError() error {
	if w.isWriteStalled() {
		return diskio.ErrStalled
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastErr
}

// readFile returns the result of read, or diskio.ErrStalled after readTimeout. It does not call read while the disk is
// known to hang: the file is memory-mapped, and a goroutine that waits for a page blocks the garbage collector, which
// then stops all other goroutines.
func readFile[T any](w *Writer, read func() (T, error)) (result T, err error) {
	last := w.stalledRead.Load()
	isReadStalled := last != nil && !last.Done()
	if isReadStalled || w.isWriteStalled() {
		return result, diskio.ErrStalled
	}

	var value T // not result, because a read that has timed out may still write to it
	call := diskio.Go(func() (err error) {
		value, err = read()
		return err
	})
	err = call.Wait(readTimeout)
	if errors.Is(err, diskio.ErrStalled) {
		w.stalledRead.Store(call)
		return result, err
	}
	return value, err
}
