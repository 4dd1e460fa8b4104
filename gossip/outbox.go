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
// peer does not delay the others.
type outbox struct {
	send    func(peer string, batch []byte) error
	isAlive func(peer string) bool
	// batchDelay returns the pause before the next connection to a peer, after a small batch.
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

type sendQueue struct {
	messages [][]byte
	bytes    int
}

func (q *sendQueue) hasRoom(msg []byte) bool {
	return q.bytes+len(msg) <= maxQueueBytes && len(q.messages) < maxQueueMessages
}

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

// nextBatch encodes the oldest messages as a batch. They stay queued until dequeue is called.
func (o *outbox) nextBatch(peer string, q *sendQueue) (batch []byte, n, size int) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if len(q.messages) == 0 {
		delete(o.queues, peer)
		return nil, 0, 0
	}

	batch = slices.Clone(o.batchHeader)
	for _, msg := range q.messages[:min(len(q.messages), maxBatchMessages)] {
		if n > 0 && size+len(msg) > maxBatchBytes {
			break
		}
		batch = appendToBatch(batch, msg)
		size += len(msg)
		n++
	}
	return batch, n, size
}

func (o *outbox) dequeue(q *sendQueue, n, size int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(q.messages[:n])
	q.messages = q.messages[n:]
	q.bytes -= size
	o.totalBytes -= size
}

func (o *outbox) drainQueue(peer string, q *sendQueue) {
	for {
		batch, n, size := o.nextBatch(peer, q)
		if n == 0 {
			return
		}

		sent := o.sendWithRetry(peer, batch)
		if sent {
			o.counters.sentMessages.Add(uint64(n))
			o.counters.sentBatches.Add(1)
		} else {
			o.counters.unsent.Add(uint64(n))
		}
		o.dequeue(q, n, size)

		if delay := o.batchDelay(peer); delay > 0 && size < maxBatchBytes/2 {
			sleep(o.ctx, delay)
		}
	}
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
