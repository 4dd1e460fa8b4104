package dnslist

import "net/netip"

// sourceQueue is a bounded LIFO queue of sources to query. The newest source comes first because it is active now, and
// the oldest is evicted when the queue is full. With FIFO order, slow lists would return results for sources that left
// long ago.
type sourceQueue struct {
	ring   []netip.Addr
	newest int // index of the newest source in ring
	length int
	ready  chan struct{} // holds one token per queued source
}

func newSourceQueue(capacity int) sourceQueue {
	return sourceQueue{ring: make([]netip.Addr, capacity), ready: make(chan struct{}, capacity)}
}

// push adds a source and returns the source that it evicted, if any.
func (q *sourceQueue) push(a netip.Addr) (evicted netip.Addr) {
	q.newest = (q.newest + 1) % len(q.ring)
	evicted = q.ring[q.newest]
	q.ring[q.newest] = a
	if q.length == len(q.ring) {
		return evicted
	}

	q.length++
	q.ready <- struct{}{} // never blocks: the channel is as large as the ring
	return netip.Addr{}
}

// pop removes and returns the newest source. The caller must first receive from q.ready.
func (q *sourceQueue) pop() netip.Addr {
	a := q.ring[q.newest]
	q.newest = (q.newest + len(q.ring) - 1) % len(q.ring)
	q.length--
	return a
}
