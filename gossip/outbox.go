package gossip

import (
	"context"
	"sync"
	"time"
)

const (
	maxQueue      = 4 << 20 // bytes that wait for one peer
	maxQueueCount = 1 << 16
	maxQueueAll   = 64 << 20 // bytes that wait for all peers together

	sendFor     = 30 * time.Second // how long a batch is tried; meanwhile the queue may fill
	firstWait   = 50 * time.Millisecond
	longestWait = 2 * time.Second
)

// outbox queues messages that are sent by stream. Each peer with queued messages has its own goroutine, so that a slow peer does
// not delay the others.
type outbox struct {
	send  func(peer string, batch []byte) error
	alive func(peer string) bool
	delay func(peer string) time.Duration // the pause after a batch that is not full
	start []byte                          // the envelope of a batch
	count *counters

	ctx context.Context
	wg  sync.WaitGroup

	mu    sync.Mutex
	peers map[string]*lane
	bytes int

	closed bool
}

type lane struct {
	queue [][]byte
	bytes int
}

func (o *outbox) push(peer string, msg []byte) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed || o.ctx.Err() != nil {
		return false
	}
	l := o.peers[peer]
	if l != nil && (l.bytes+len(msg) > maxQueue || len(l.queue) >= maxQueueCount) || o.bytes+len(msg) > maxQueueAll {
		o.count.queueFull.Add(1)
		return false
	}
	if l == nil {
		l = &lane{}
		o.peers[peer] = l
		o.wg.Add(1)
		go o.work(peer, l)
	}
	l.queue = append(l.queue, msg)
	l.bytes += len(msg)
	o.bytes += len(msg)
	return true
}

// wait waits for the workers. The context must have ended. No worker starts afterwards.
func (o *outbox) wait() {
	o.mu.Lock()
	o.closed = true
	o.mu.Unlock()
	o.wg.Wait()
}

// queued is the number of bytes that wait for a peer.
func (o *outbox) queued(peer string) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	if l := o.peers[peer]; l != nil {
		return l.bytes
	}
	return 0
}

// next packs the oldest messages into a batch. They stay queued until done.
func (o *outbox) next(peer string, l *lane) (batch []byte, n, size int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(l.queue) == 0 {
		delete(o.peers, peer)
		return nil, 0, 0
	}
	batch = append([]byte(nil), o.start...)
	for n < len(l.queue) && n < maxBatch && (n == 0 || size+len(l.queue[n]) <= batchSize) {
		batch = appendBatched(batch, l.queue[n])
		size += len(l.queue[n])
		n++
	}
	return batch, n, size
}

func (o *outbox) done(l *lane, n, size int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(l.queue[:n])
	l.queue = l.queue[n:]
	l.bytes -= size
	o.bytes -= size
}

func (o *outbox) work(peer string, l *lane) {
	defer o.wg.Done()
	for {
		batch, n, size := o.next(peer, l)
		if n == 0 {
			return
		}
		if o.deliver(peer, batch) {
			o.count.sentMessages.Add(uint64(n))
			o.count.sentBatches.Add(1)
		} else {
			o.count.unsent.Add(uint64(n))
		}
		o.done(l, n, size)
		if d := o.delay(peer); d > 0 && size < batchSize/2 {
			select {
			case <-o.ctx.Done():
			case <-time.After(d):
			}
		}
	}
}

// deliver sends a batch, and tries again while the peer is a member, for sendFor. So a peer that is just being restarted, or
// whose places are taken by strangers, loses nothing. It may get a message twice.
func (o *outbox) deliver(peer string, batch []byte) bool {
	end := time.Now().Add(sendFor)
	for wait := firstWait; o.ctx.Err() == nil && o.alive(peer); wait = min(2*wait, longestWait) {
		if o.send(peer, batch) == nil {
			return true
		}
		if time.Until(end) < wait {
			break
		}
		select {
		case <-o.ctx.Done():
		case <-time.After(wait):
		}
	}
	return false
}
