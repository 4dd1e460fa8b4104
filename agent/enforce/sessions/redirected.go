package sessions

import (
	"net/netip"
	"sync"
)

// Redirected counts the sessions that the agent itself serves, by client. The kernel lists such a session under the
// mail server's port, but it occupies none of the server's processes and must not be closed. The zero value is ready to
// use, and it is safe for concurrent use.
type Redirected struct {
	mu     sync.Mutex
	counts map[netip.Addr]int
}

// Add changes the number of sessions of a client by n.
func (r *Redirected) Add(client netip.Addr, n int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.counts == nil {
		r.counts = map[netip.Addr]int{}
	}
	r.counts[client] += n
	if r.counts[client] <= 0 {
		delete(r.counts, client)
	}
}

// Has reports whether a client has a session.
func (r *Redirected) Has(client netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts[client.Unmap()] > 0
}
