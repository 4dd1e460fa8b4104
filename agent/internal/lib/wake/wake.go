// Package wake tells a goroutine that there is work for it.
package wake

// Bell wakes a goroutine that waits for the channel. If it rings several times before somebody listens, that counts as once.
type Bell chan struct{}

// New returns a bell that does not ring.
func New() Bell { return make(Bell, 1) }

// Ring does not wait.
func (b Bell) Ring() {
	select {
	case b <- struct{}{}:
	default:
	}
}
