package control

import (
	"context"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/lib/door"
)

// These constants limit connections and large responses. An operator who is locked out of the mail server must be able
// to run `mxshieldctl off`, however many other clients are connected and stalled. Package door evicts stalled
// connections.
const (
	maxConns          = 64
	maxLargeResponses = 2           // maximum number of large responses in progress at once
	maxQueuedRequests = 40          // maximum requests waiting for a large response; below maxConns
	slowReaderTimeout = time.Second // how long a client may stall a large response while others wait
)

// identifyCaller groups connections by UID, so that the connection limiter first evicts those of the user with the most
// connections. It admits every caller.
func identifyCaller(c net.Conn) (door.Client, bool) {
	creds := connCreds(c)
	user := "unknown"
	if creds.valid {
		user = strconv.FormatUint(uint64(creds.uid), 10)
	}
	return door.Client{Net: user, Host: user}, true
}

// responseLimiter is a semaphore that limits concurrent large responses, such as a list of 100,000 blocks, because each
// holds about 30 MB until it has been sent completely.
//
// A client that stops reading its response would keep its slot. While other requests wait for a slot, the limiter
// therefore closes the connections of such clients.
type responseLimiter struct {
	slots       chan struct{}
	queuedCount atomic.Int32

	mu      sync.Mutex
	readers map[*door.Conn]struct{} // connections that are receiving a large response
}

func newResponseLimiter(slots int) *responseLimiter {
	return &responseLimiter{slots: make(chan struct{}, slots), readers: map[*door.Conn]struct{}{}}
}

// acquire waits for a free slot. The caller must call release once the response has been sent.
func (l *responseLimiter) acquire(ctx context.Context) (release func(), err error) {
	busy := &Error{
		Status: http.StatusServiceUnavailable,
		Text:   "too many concurrent requests for large responses",
		Hint:   "try again in a moment; `status`, `why`, `unblock` and `off` are not affected",
	}

	queued := l.queuedCount.Add(1)
	defer l.queuedCount.Add(-1)
	if queued > maxQueuedRequests {
		return nil, busy
	}

	for {
		select {
		case l.slots <- struct{}{}:
			return l.trackReader(ctx), nil
		case <-ctx.Done():
			return nil, busy
		case <-time.After(slowReaderTimeout):
			l.closeSlowReaders()
		}
	}
}

// trackReader registers the connection of a request that has taken a slot, so that closeSlowReaders can find it. The
// returned function unregisters the connection and frees the slot.
func (l *responseLimiter) trackReader(ctx context.Context) (release func()) {
	conn, ok := ctx.Value(connKey{}).(*door.Conn)
	if !ok { // the requests of a local client have no connection
		return func() { <-l.slots }
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.readers[conn] = struct{}{}

	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.readers, conn)
		<-l.slots
	}
}

// closeSlowReaders closes the connections whose large response has been unread for slowReaderTimeout.
func (l *responseLimiter) closeSlowReaders() {
	l.mu.Lock()
	defer l.mu.Unlock()

	for c := range l.readers {
		if c.WriteBlockedFor() >= slowReaderTimeout {
			c.Close()
		}
	}
}
