package gossip

import (
	"sync"
	"time"
)

// inbox queues received messages and passes them to the callbacks one at a time, in order of arrival, so that a slow
// callback does not delay memberlist's failure detection. The queue is bounded in bytes, but join and leave events are
// always accepted.
type inbox struct {
	mu            sync.Mutex
	changed       *sync.Cond
	queue         []delivery
	oldestArrival time.Time // arrival time of the oldest unhandled message, or zero
	queuedBytes   int
	closed        bool
}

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

// push queues a message or membership event. If the inbox is full, it blocks when the wait parameter is true, and
// otherwise returns false.
func (b *inbox) push(d delivery, wait bool) bool {
	cost := len(d.msg) + deliveryOverhead
	isEvent := d.kind >= kindJoin

	b.mu.Lock()
	defer b.mu.Unlock()

	for !b.closed && !isEvent && b.queuedBytes+cost > maxInboxBytes {
		if !wait {
			return false
		}
		b.changed.Wait()
	}
	if b.closed {
		return false
	}

	d.arrivedAt = time.Now()
	if b.oldestArrival.IsZero() {
		b.oldestArrival = d.arrivedAt
	}
	b.queue = append(b.queue, d)
	b.queuedBytes += cost
	b.changed.Broadcast()
	return true
}

// run passes each queued message or membership event to the callback until the inbox is closed.
func (b *inbox) run(call func(delivery)) {
	for {
		b.mu.Lock()
		for len(b.queue) == 0 && !b.closed {
			b.changed.Wait()
		}
		if b.closed {
			b.mu.Unlock()
			return
		}
		batch := b.queue
		b.queue = nil
		b.mu.Unlock()

		for i, d := range batch {
			call(d)

			b.mu.Lock()
			b.queuedBytes -= len(d.msg) + deliveryOverhead
			switch {
			case i+1 < len(batch):
				b.oldestArrival = batch[i+1].arrivedAt
			case len(b.queue) > 0:
				b.oldestArrival = b.queue[0].arrivedAt
			default:
				b.oldestArrival = time.Time{}
			}
			b.changed.Broadcast()
			closed := b.closed
			b.mu.Unlock()

			if closed {
				return
			}
		}
	}
}

// oldestAge returns the age of the oldest unhandled message.
func (b *inbox) oldestAge(now time.Time) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.oldestArrival.IsZero() {
		return 0
	}
	return max(0, now.Sub(b.oldestArrival))
}

func (b *inbox) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.changed.Broadcast()
}
