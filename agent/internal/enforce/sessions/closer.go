// Package sessions closes the open TCP sessions of newly blocked sources. Their packets are dropped from then on, so
// the mail server would otherwise keep a process for each session until it times out.
//
// The caller reports blocked prefixes with Closer.AddPrefix and decides for each connection whether to close it
// (Options.ShouldClose). The package lists the kernel's sockets with sock_diag(7), at most once per Options.Interval
// and for all new prefixes together, and closes connections with SOCK_DESTROY.
//
// Only connections to the protected local ports are closed, never the mail server's outgoing connections. A Set selects
// the network namespaces that are searched: that of the calling thread, and those of containers.
package sessions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
)

// Options configures a Closer.
type Options struct {
	// Ports are the protected local ports.
	Ports []uint16
	// Namespaces holds the network namespaces to search. It may be nil.
	Namespaces *Set
	// ShouldClose reports whether the connection from peer to local must be closed. For a container, local is the
	// destination before translation. The addresses are never IPv4-mapped. It is called on the goroutine of Run with no locks held.
	ShouldClose func(local netip.AddrPort, peer netip.Addr) bool
	// Interval is the minimum time between two socket scans. The default is one second.
	Interval time.Duration
	Log      *slog.Logger
}

const (
	// maxPendingPrefixes limits the prefixes that are remembered until the next scan. If there are more, the scan
	// checks every source.
	maxPendingPrefixes = 1 << 16
	// maxScans limits how often the sockets are scanned for the sessions of one blocked prefix. One scan is not enough,
	// because a packet in flight may just have completed a handshake, and a scan of a busy socket table may miss a
	// socket.
	maxScans = 3
)

// A Closer closes the sessions of blocked sources. AddPrefix, ScanAll and Status are safe for concurrent use.
type Closer struct {
	opts   Options
	wakeup wake.Signal

	mu              sync.Mutex
	pendingPrefixes map[netip.Prefix]int // remaining scans for each newly blocked prefix
	fullScansLeft   int                  // number of remaining scans that cover all sources, not only newly blocked ones
	closedCount     uint64
	lastErr         error // error of the last scan
	unsupported     bool  // this host cannot close sessions at all
}

// New returns a Closer. It does nothing until Run is called.
func New(o Options) *Closer {
	o.Interval = cmp.Or(o.Interval, time.Second)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &Closer{opts: o, wakeup: wake.New(), pendingPrefixes: map[netip.Prefix]int{}}
}

// AddPrefix schedules a scan for the sessions of the newly blocked prefix p. It does not block.
func (cl *Closer) AddPrefix(p netip.Prefix) {
	cl.mu.Lock()
	if len(cl.pendingPrefixes) < maxPendingPrefixes {
		cl.pendingPrefixes[p] = maxScans
	} else {
		cl.fullScansLeft = maxScans
	}
	cl.mu.Unlock()
	cl.wakeup.Notify()
}

// ScanAll schedules a scan that closes the sessions of all blocked sources, including those that were blocked while the
// shield was not dropping packets.
func (cl *Closer) ScanAll() {
	cl.mu.Lock()
	cl.fullScansLeft = maxScans
	cl.mu.Unlock()
	cl.wakeup.Notify()
}

// Status holds the statistics of a Closer.
type Status struct {
	Closed uint64 // number of sessions closed
	Err    error  // error of the last scan, with a hint if the operator can fix it
}

// Status returns the number of closed sessions and the last error.
func (cl *Closer) Status() Status {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return Status{cl.closedCount, cl.lastErr}
}

// Run closes sessions until ctx is canceled. It scans as soon as a prefix is blocked, but at most once per
// Options.Interval.
func (cl *Closer) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-cl.wakeup:
		}
		start := time.Now()
		if cl.scan() {
			cl.wakeup.Notify()
		}
		if !task.Sleep(ctx, cl.opts.Interval-time.Since(start)) {
			return nil
		}
	}
}

// scan checks all sockets once and reports whether another scan is needed.
func (cl *Closer) scan() (again bool) {
	cl.mu.Lock()
	pending, all, permanent := cl.pendingPrefixes, cl.fullScansLeft, cl.unsupported
	cl.pendingPrefixes, cl.fullScansLeft = map[netip.Prefix]int{}, 0
	cl.mu.Unlock()
	if permanent || len(pending) == 0 && all == 0 {
		return false
	}
	ended, found, err := cl.closeMatching(pending, all > 0)

	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.closedCount += uint64(ended)
	old := cl.lastErr
	cl.lastErr, cl.unsupported = classifyError(err)
	if cl.lastErr != nil && (old == nil || old.Error() != cl.lastErr.Error()) {
		cl.opts.Log.Warn("cannot close the open connections of blocked clients; their packets are still dropped", "error", cl.lastErr)
	}
	if cl.unsupported {
		return false
	}
	for p, left := range pending {
		if _, newer := cl.pendingPrefixes[p]; !newer && left > 1 && (err != nil || found[p]) {
			cl.pendingPrefixes[p] = left - 1
			again = true
		}
	}
	if all > 1 && cl.fullScansLeft == 0 && (err != nil || found[netip.Prefix{}]) {
		cl.fullScansLeft = all - 1
		again = true
	}
	return again
}

// closeMatching closes the sessions for which Options.ShouldClose returns true. It checks the clients in the pending
// prefixes or, if the all argument is true, every client. The returned map holds each pending prefix in which it found
// a session to close, and the zero prefix if it found one elsewhere.
func (cl *Closer) closeMatching(pending map[netip.Prefix]int, all bool) (ended int, found map[netip.Prefix]bool, err error) {
	var prefixes netkey.PrefixSet
	for p := range pending {
		prefixes.Add(p)
	}
	found = map[netip.Prefix]bool{}
	var list []socket
	err = cl.opts.Namespaces.dump(false, 0, stateEstablished|stateSynRecv|stateCloseWait, cl.opts.Ports, func(s *socket, _ []byte) {
		client := s.remote.Addr()
		p, ok := prefixes.Covering(netip.PrefixFrom(client, client.BitLen()))
		if (ok || all) && cl.opts.ShouldClose(s.publicDestination(), client) {
			list = append(list, *s)
			found[p] = true
		}
	})
	// If the dump fails partway, the sockets found so far are still valid.
	errs := []error{err}
	var c destroyer
	defer c.close()
	for i := range list {
		switch err := c.destroy(&list[i]); {
		case err == nil:
			ended++
		case errors.Is(err, unix.ENOENT): // the session has already ended
		default:
			errs = append(errs, fmt.Errorf("cannot close a connection: %w", err))
			if _, permanent := classifyError(err); permanent {
				return ended, found, errors.Join(errs...)
			}
		}
		if len(errs) > 10 {
			break // the remaining sockets would fail in the same way
		}
	}
	if ended > 0 {
		cl.opts.Log.Debug("open connections of blocked clients closed", "connections", ended)
	}
	return ended, found, errors.Join(errs...)
}

// classifyError adds a hint to a sock_diag error and reports whether the error is permanent.
func classifyError(err error) (error, bool) {
	switch {
	case err == nil:
		return nil, false
	case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOENT), errors.Is(err, unix.EPROTONOSUPPORT):
		return hint.New("use a kernel with CONFIG_INET_DIAG_DESTROY, and load tcp_diag if it is built as a module",
			"the kernel does not support SOCK_DESTROY for TCP: %w", err), true
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return hint.New("grant CAP_NET_ADMIN in the network namespace, and include AF_NETLINK in RestrictAddressFamilies=",
			"insufficient privileges: %w", err), true
	case errors.Is(err, unix.EAFNOSUPPORT):
		return hint.New("add AF_NETLINK to RestrictAddressFamilies= in the systemd unit", "netlink sockets are not permitted: %w", err), true
	}
	return err, false
}
