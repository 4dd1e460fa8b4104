package gossip

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	maxQueueBytes      = 4 << 20 // limit on the bytes queued for one peer
	maxQueueMessages   = 1 << 16
	maxTotalQueueBytes = 64 << 20 // limit on the bytes queued for all peers together

	sendTimeout    = 30 * time.Second // how long the sending of one batch is retried
	initialBackoff = 50 * time.Millisecond
	maxBackoff     = 2 * time.Second
)

// outbox queues messages for delivery over TCP. Each peer with queued messages has its own goroutine, so that a slow
// peer does not delay the others. The goroutine combines the oldest messages into a batch, sends the batch on one
// connection, and repeats that until the queue is empty.
type outbox struct {
	send    func(peer string, batch []byte) error // returns nil once the peer has read the batch
	isAlive func(peer string) bool
	// batchDelay returns how long to pause after a small batch, so that more messages accumulate for the next.
	batchDelay  func(peer string) time.Duration
	batchHeader []byte // envelope header that starts every batch
	counters    *counters

	ctx context.Context
	wg  sync.WaitGroup

	mu         sync.Mutex
	queues     map[string]*sendQueue
	totalBytes int
	closed     bool
}

// sendQueue holds the messages for one peer, oldest first. It exists only while the peer's goroutine runs.
type sendQueue struct {
	messages [][]byte
	bytes    int
}

func (q *sendQueue) hasRoom(msg []byte) bool {
	return q.bytes+len(msg) <= maxQueueBytes && len(q.messages) < maxQueueMessages
}

// push queues a message. It returns false if the outbox is closed or a limit is reached.
func (o *outbox) push(peer string, msg []byte) bool {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.closed || o.ctx.Err() != nil {
		return false
	}

	q := o.queues[peer]
	peerFull := q != nil && !q.hasRoom(msg)
	if peerFull || o.totalBytes+len(msg) > maxTotalQueueBytes {
		o.counters.queueFull.Add(1)
		return false
	}

	if q == nil {
		q = &sendQueue{}
		o.queues[peer] = q
		o.wg.Go(func() { o.drainQueue(peer, q) })
	}
	q.messages = append(q.messages, msg)
	q.bytes += len(msg)
	o.totalBytes += len(msg)
	return true
}

// drainQueue sends a peer's messages until none is left. A batch that cannot be sent is dropped.
func (o *outbox) drainQueue(peer string, q *sendQueue) {
	for {
		batch, count, size := o.nextBatchOrRemoveQueue(peer, q)
		if count == 0 {
			return
		}

		sent := o.sendWithRetry(peer, batch)
		if sent {
			o.counters.sentMessages.Add(uint64(count))
			o.counters.sentBatches.Add(1)
		} else {
			o.counters.unsent.Add(uint64(count))
		}
		o.dequeue(q, count, size)

		isSmall := size < maxBatchBytes/2
		if delay := o.batchDelay(peer); delay > 0 && isSmall {
			sleep(o.ctx, delay)
		}
	}
}

// nextBatchOrRemoveQueue encodes the oldest messages as a batch, and returns their number and total size. They stay
// queued until dequeue is called. If there are none, it removes the queue, so that the next push starts a new
// goroutine.
func (o *outbox) nextBatchOrRemoveQueue(peer string, q *sendQueue) (batch []byte, count, size int) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if len(q.messages) == 0 {
		delete(o.queues, peer)
		return nil, 0, 0
	}

	batch = slices.Clone(o.batchHeader)
	for _, msg := range q.messages[:min(len(q.messages), maxBatchMessages)] {
		if count > 0 && size+len(msg) > maxBatchBytes {
			break
		}
		batch = appendToBatch(batch, msg)
		size += len(msg)
		count++
	}
	return batch, count, size
}

// sendWithRetry sends a batch, and retries for up to sendTimeout as long as the peer is a member. The retries prevent
// message loss while the peer is restarting or is flooded with connections from unknown hosts. The peer may receive a
// message twice.
func (o *outbox) sendWithRetry(peer string, batch []byte) bool {
	deadline := time.Now().Add(sendTimeout)
	for wait := initialBackoff; o.ctx.Err() == nil && o.isAlive(peer); wait = min(2*wait, maxBackoff) {
		if err := o.send(peer, batch); err == nil {
			return true
		}
		if time.Until(deadline) < wait {
			break
		}
		sleep(o.ctx, wait)
	}
	return false
}

// dequeue removes the oldest count messages, whose total size is size.
func (o *outbox) dequeue(q *sendQueue, count, size int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(q.messages[:count])
	q.messages = q.messages[count:]
	q.bytes -= size
	o.totalBytes -= size
}

// closeAndWait prevents new workers from starting and waits for the running ones. The outbox's context must already be
// canceled.
func (o *outbox) closeAndWait() {
	o.mu.Lock()
	o.closed = true
	o.mu.Unlock()
	o.wg.Wait()
}

// queuedBytes returns the number of bytes queued for a peer.
func (o *outbox) queuedBytes(peer string) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	if q := o.queues[peer]; q != nil {
		return q.bytes
	}
	return 0
}
