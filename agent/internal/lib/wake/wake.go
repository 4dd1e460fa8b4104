// Package wake notifies a goroutine that it has work to do.
package wake

// Signal wakes a goroutine that receives from it. Notifications that arrive before the next receive are coalesced into
// one.
type Bell chan struct{}

// New returns a Signal with no pending notification.
func New() Bell { return make(Bell, 1) }

// Notify wakes the receiver. It never blocks.
func (s Bell) Ring() {
	select {
	case s <- struct{}{}:
	default:
	}
}
