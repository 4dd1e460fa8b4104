package resolve

import (
	"net/netip"
	"slices"
	"time"
)

// Status holds the resolver's statistics for display.
type Status struct {
	Servers []ServerStatus
	Queries uint64 // queries sent, including retries
	Problem string
}

// ServerStatus holds the statistics of one DNS server.
type ServerStatus struct {
	Server        netip.AddrPort
	Failures      uint64
	Down          bool    // the server failed recently and is tried after all others
	FailureReason string  // reason for the last failure
	LatencyMillis float64 // smoothed response time
}

// Status returns the statistics of the resolver and its servers.
func (r *Resolver) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := r.opts.Now()
	status := Status{Queries: r.queries, Problem: r.conf.problem}
	for _, srv := range r.servers {
		status.Servers = append(status.Servers, ServerStatus{
			Server:        srv.addr,
			Failures:      srv.failures,
			Down:          srv.isDown(now),
			FailureReason: srv.failureReason,
			LatencyMillis: srv.rtt,
		})
	}
	return status
}

// Unreachable reports whether every server has failed its last three queries. If so, callers that can do without an
// answer should not wait for one.
func (r *Resolver) Unreachable() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(r.servers, func(s *server) bool {
		return s.consecutiveFailures < failuresUntilUnreachable
	})
}

// UnreachableFor returns the time since any server last responded, or 0 if Unreachable is false.
func (r *Resolver) UnreachableFor() time.Duration {
	if !r.Unreachable() {
		return 0
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	return r.opts.Now().Sub(r.lastResponse)
}
