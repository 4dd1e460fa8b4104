// Package wake notifies a goroutine that it has work to do.
package wake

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
