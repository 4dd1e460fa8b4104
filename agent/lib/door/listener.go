package door

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"
)

// This file applies a Limiter to the connections of a net.Listener. The limiter prefers to evict idle connections, so
// it must know when a request has arrived and when the response has been sent. Conn.Write reports the response. For
// HTTP, Serve reports both.

const (
	// evictionGracePeriod is the minimum time before a new connection can be evicted, however fast others arrive.
	// Further connections wait in the kernel's accept queue meanwhile.
	evictionGracePeriod = 50 * time.Millisecond
	// stalledWriteTimeout is how long an HTTP client may leave a response unread before it counts as idle.
	stalledWriteTimeout = time.Second
)

// Listener is a net.Listener that holds a Limiter slot for each accepted connection. Accept returns a *Conn.
type Listener struct {
	net.Listener
	limiter   *Limiter
	identify  func(net.Conn) (Client, bool)
	saturated atomic.Bool // a connection was just evicted or denied a slot, so the next Accept pauses
}

// Listen wraps l so that each connection needs a slot of the limiter. identify returns the client that a connection is
// counted against, and whether the connection is allowed. A disallowed connection is closed at once and uses no slot.
// If identify is nil, all connections are allowed and are counted by IP address.
func Listen(l net.Listener, limiter *Limiter, identify func(net.Conn) (Client, bool)) *Listener {
	if identify == nil {
		identify = func(c net.Conn) (Client, bool) { return ClientAt(Addr(c.RemoteAddr())), true }
	}
	return &Listener{Listener: l, limiter: limiter, identify: identify}
}

// Addr returns the IP address of a TCP endpoint, or the zero Addr for any other type of endpoint.
func Addr(a net.Addr) netip.Addr {
	if t, ok := a.(*net.TCPAddr); ok {
		return t.AddrPort().Addr().Unmap().WithZone("")
	}
	return netip.Addr{}
}

// Accept waits for and returns the next connection that obtains a slot.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		if l.saturated.Swap(false) {
			// The limiter is full, so slow down accepting. Each new connection evicts the longest idle one, so the
			// pause gives existing connections time to send their requests.
			time.Sleep(evictionGracePeriod / time.Duration(l.limiter.maxSlots))
		}

		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		from, ok := l.identify(conn)
		if !ok {
			conn.Close()
			continue
		}

		evict := func() {
			l.saturated.Store(true)
			conn.Close()
		}
		if slot := l.limiter.Acquire(from, evict); slot != nil {
			return &Conn{Conn: conn, slot: slot}, nil
		}
		evict() // the limiter has chosen the new connection itself
	}
}

// Conn is a connection that holds a Limiter slot.
type Conn struct {
	net.Conn
	slot         *Slot
	isHTTP       bool                      // a response may span several writes, so a Write does not end it
	writeStarted atomic.Pointer[time.Time] // start of the Write in progress, or nil if there is none
}

// WriteBlockedFor returns how long the current Write has been waiting for the peer to read, or 0 if no Write is in
// progress.
func (c *Conn) WriteBlockedFor() time.Duration {
	if since := c.writeStarted.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

// Write writes to the connection and marks the response as sent, so that a client that does not read it counts as idle.
// For HTTP, it does so only if the write stalls, since Serve marks the end of a response.
func (c *Conn) Write(b []byte) (int, error) {
	if c.isHTTP {
		stallTimer := time.AfterFunc(stalledWriteTimeout, c.slot.MarkResponded)
		defer stallTimer.Stop()
	} else {
		c.slot.MarkResponded()
	}

	c.writeStarted.Store(new(time.Now()))
	defer c.writeStarted.Store(nil)
	return c.Conn.Write(b)
}

// Close releases the slot and closes the connection.
func (c *Conn) Close() error {
	c.slot.Release()
	return c.Conn.Close()
}

// CloseWrite half-closes the connection. net/http uses it so that its last response is not lost when it has not read
// the whole request (see closeWriteAndWait in net/http/server.go).
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// slotKey is the context key of a request's *Slot.
type slotKey struct{}

// Serve is like srv.Serve(l), but also records in the limiter which connections await a response. The Handler,
// ConnContext and ConnState of srv are still called.
func Serve(srv *http.Server, l *Listener) error {
	handler := srv.Handler
	connContext := srv.ConnContext
	connState := srv.ConnState

	// Pass each connection's slot to its requests.
	srv.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if connContext != nil {
			ctx = connContext(ctx, c)
		}
		conn := c.(*Conn)
		conn.isHTTP = true
		return context.WithValue(ctx, slotKey{}, conn.slot)
	}

	// A request is complete once its body, if it has one, has been read.
	srv.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		slot := r.Context().Value(slotKey{}).(*Slot)
		if r.ContentLength == 0 {
			slot.MarkRequestReceived()
		} else {
			r.Body = &requestBody{r.Body, slot}
		}
		handler.ServeHTTP(w, r)
	})

	srv.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateIdle { // the whole response has been written
			c.(*Conn).slot.MarkResponded()
		}
		if connState != nil {
			connState(c, state)
		}
	}

	return srv.Serve(l)
}

// requestBody wraps an HTTP request body and marks the request as complete at EOF.
type requestBody struct {
	io.ReadCloser
	slot *Slot
}

func (b *requestBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		b.slot.MarkRequestReceived()
	}
	return n, err
}
