// Package wake notifies a goroutine that it has work to do.
package wake

import "context"

// Signal wakes a goroutine that receives from it. Notifications that arrive before the next receive are coalesced into
// one.
type Signal chan struct{}

// New returns a Signal with no pending notification.
func New() Signal { return make(Signal, 1) }

// Notify wakes the receiver. It never blocks.
func (s Signal) Notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Wait waits for a notification. It returns false if ctx is done first.
func (s Signal) Wait(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return false
	case <-s:
		return true
	}
}
