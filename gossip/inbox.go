package gossip

import (
	"sync"
	"time"
)

// inbox queues received messages and passes them to the callbacks one at a time, in order of arrival, so that a slow
// callback does not delay memberlist's failure detection. The queue is bounded in bytes, but join and leave events are
// always accepted.
type inbox struct {
	mu          sync.Mutex
	changed     *sync.Cond // signals a change of queue or closed
	queue       []delivery // oldest first; a delivery stays here until its callback has returned
	queuedBytes int
	closed      bool
}

// delivery is one call of a callback: a message, a digest, or the event that a peer has joined or left.
type delivery struct {
	kind      byte // kindMessage, kindDigest, kindJoin or kindLeave
	left      bool // for kindLeave, true if the member left gracefully
	peer      string
	msg       []byte
	arrivedAt time.Time // set by inbox.push
}

// These kinds of delivery are membership events. They never appear in an envelope.
const (
	kindJoin  = 128
	kindLeave = 129
)

const (
	maxInboxBytes    = 16 << 20
	deliveryOverhead = 64 // bytes of memory that a queued message uses in addition to its payload
)

func newInbox() *inbox {
	b := &inbox{}
	b.changed = sync.NewCond(&b.mu)
	return b
}

// fullPolicy says what inbox.push does if the inbox is full.
type fullPolicy bool

const (
	waitIfFull fullPolicy = true  // for a TCP stream, whose sender can wait
	failIfFull fullPolicy = false // for a datagram, since waiting would also hold up memberlist's pings
)

// push queues a message or membership event, and reports whether it did. A closed inbox accepts nothing.
func (b *inbox) push(d delivery, ifFull fullPolicy) bool {
	cost := len(d.msg) + deliveryOverhead
	isEvent := d.kind >= kindJoin

	b.mu.Lock()
	defer b.mu.Unlock()

	for !b.closed && !isEvent && b.queuedBytes+cost > maxInboxBytes {
		if ifFull == failIfFull {
			return false
		}
		b.changed.Wait()
	}
	if b.closed {
		return false
	}

	d.arrivedAt = time.Now()
	b.queue = append(b.queue, d)
	b.queuedBytes += cost
	b.changed.Broadcast()
	return true
}

// run passes each queued message or membership event to the callback until the inbox is closed.
func (b *inbox) run(call func(delivery)) {
	b.mu.Lock()
	for !b.closed {
		if len(b.queue) == 0 {
			b.queue = nil // frees the array, which is large after a burst
			b.changed.Wait()
			continue
		}

		oldest := b.queue[0]
		b.mu.Unlock()
		call(oldest)
		b.mu.Lock()

		b.queue[0] = delivery{} // frees the message
		b.queue = b.queue[1:]
		b.queuedBytes -= len(oldest.msg) + deliveryOverhead
		b.changed.Broadcast()
	}
	b.mu.Unlock()
}

// oldestAge returns the age of the oldest unhandled message.
func (b *inbox) oldestAge(now time.Time) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.queue) == 0 {
		return 0
	}
	return max(0, now.Sub(b.queue[0].arrivedAt))
}

// close makes run return after the current callback, and all waiting and later calls of push fail.
func (b *inbox) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.changed.Broadcast()
}
