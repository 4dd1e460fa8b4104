package gossip

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"time"
)

// Errors of Query.
var (
	ErrNotAlive    = errors.New("it is not connected")
	ErrUnsupported = errors.New("it runs an older release")
	ErrBusy        = errors.New("it is busy with other queries")
)

const (
	// MaxQuery is the size in bytes of the largest request and of the largest response.
	MaxQuery = 64 << 10

	maxHandlers    = 2                // concurrent calls of Options.Query
	maxResponders  = 16               // goroutines that handle or reject a query
	respondTimeout = 10 * time.Second // for the handler and the delivery of its response
	queryRetry     = 200 * time.Millisecond
)

// The payload of kindQuery is a random ID and the request. That of kindResponse is the ID, one of these codes and the response.
const (
	responseOK   = 0
	responseBusy = 1
)

type queryID [8]byte

// queries holds the queries in progress, sent and received.
type queries struct {
	handlers, responders chan struct{} // semaphores

	mu      sync.Mutex
	waiting map[pendingQuery]chan []byte
	closed  bool
	active  sync.WaitGroup // responders
}

type pendingQuery struct {
	peer string
	id   queryID
}

func newQueries() *queries {
	return &queries{handlers: make(chan struct{}, maxHandlers), responders: make(chan struct{}, maxResponders), waiting: map[pendingQuery]chan []byte{}}
}

// Query sends a request by TCP to the Options.Query of a peer, and waits for the response until ctx ends.
func (c *Cluster) Query(ctx context.Context, peer string, request []byte) ([]byte, error) {
	if alive, supported := c.table.answersQueries(peer); !alive {
		return nil, ErrNotAlive
	} else if !supported {
		return nil, ErrUnsupported
	}
	if len(request) > MaxQuery {
		return nil, errTooLong
	}
	key, response := pendingQuery{peer: peer}, make(chan []byte, 1)
	_, _ = rand.Read(key.id[:]) // never fails
	q := c.queries
	q.mu.Lock()
	q.waiting[key] = response
	q.mu.Unlock()
	defer func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		delete(q.waiting, key)
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go c.deliverUntil(ctx, peer, kindQuery, append(key.id[:], request...))
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case r := <-response:
		if r[0] != responseOK {
			return nil, ErrBusy
		}
		return r[1:], nil
	}
}

// deliverUntil sends one message in a connection of its own, and retries until ctx ends.
func (c *Cluster) deliverUntil(ctx context.Context, peer string, kind byte, payload []byte) {
	msg := append(appendEnvelope(nil, kind, c.opt.Name), payload...)
	for c.sendBatch(peer, msg) != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(queryRetry):
		}
	}
}

// onQuery starts to answer a query. If too many responses are in progress, it drops the query, and the peer times out.
func (c *Cluster) onQuery(peer string, payload []byte) {
	if c.opt.Query == nil || len(payload) < len(queryID{}) || len(payload) > len(queryID{})+MaxQuery {
		c.count.malformed.Add(1)
		return
	}
	q := c.queries
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return
	}
	select {
	case q.responders <- struct{}{}:
	default:
		c.count.busy.Add(1)
		return
	}
	q.active.Go(func() {
		defer func() { <-q.responders }()
		defer c.crash.catch()
		ctx, cancel := context.WithTimeout(c.out.ctx, respondTimeout)
		defer cancel()
		id := queryID(payload)
		c.deliverUntil(ctx, peer, kindResponse, append(id[:], c.handleQuery(ctx, peer, payload[len(id):])...))
	})
}

// handleQuery returns the code and the response.
func (c *Cluster) handleQuery(ctx context.Context, peer string, request []byte) []byte {
	select {
	case c.queries.handlers <- struct{}{}:
		defer func() { <-c.queries.handlers }()
		return append([]byte{responseOK}, c.opt.Query(ctx, peer, request)...)
	default:
		return []byte{responseBusy}
	}
}

// onResponse passes a response to the call of Query that waits for it, if there still is one.
func (c *Cluster) onResponse(peer string, payload []byte) {
	if len(payload) <= len(queryID{}) || len(payload) > len(queryID{})+1+MaxQuery {
		c.count.malformed.Add(1)
		return
	}
	q := c.queries
	q.mu.Lock()
	defer q.mu.Unlock()
	select {
	case q.waiting[pendingQuery{peer, queryID(payload)}] <- payload[len(queryID{}):]:
	default:
	}
}

// wait rejects further queries and waits for those in progress. The cluster's context must have ended.
func (q *queries) wait() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.active.Wait()
}
