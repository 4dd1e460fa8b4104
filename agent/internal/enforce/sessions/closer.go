// Package sessions lists the mail server's connections with sock_diag(7), and closes them without losing a reply.
//
// A Closer closes the sessions of blocked clients, for which the mail server would otherwise keep a process until it
// times out, and those that flood control selects. It first has the filter drain a session: the client's data is
// dropped, but its acknowledgements pass. When the server owes no more replies (closing.go), it resets the connection
// with SOCK_DESTROY.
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
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
)

// A Filter is the part of bpf.Shield that drains connections.
type Filter interface {
	ActivateDraining(active bool) error
	Drain(peer netip.AddrPort, port uint16, d time.Duration) error
}

// Options configures a Closer.
type Options struct {
	// SMTPPorts and MailboxPorts are the protected local ports. A session on one of the latter is reset at once.
	SMTPPorts, MailboxPorts []uint16
	// Namespaces holds the network namespaces to search. It may be nil.
	Namespaces *Set
	Filter     Filter
	// IsBlocked reports whether a block applies to a session. It is called on the goroutine of Run with no locks held.
	IsBlocked func(*Session) bool
	// Changed must be notified when IsBlocked may have become true for a session.
	Changed wake.Signal
	Log     *slog.Logger
}

const (
	// A scan takes milliseconds, so changes cause at most one in each scanInterval. While sessions are being closed,
	// the SMTP ports are scanned every closingInterval.
	scanInterval    = time.Second
	closingInterval = 100 * time.Millisecond
	// scansPerChange allows for a handshake that a packet in flight has just completed, and for a scan of a busy socket
	// table that misses a socket.
	scansPerChange = 2
)

// A Closer closes sessions. It is safe for concurrent use.
type Closer struct {
	opts      Options
	requested wake.Signal

	mu         sync.Mutex
	closings   map[ID]*closing
	maxWaiting int
	isDraining bool // state of the filter
	status     Status
}

// New returns a Closer. It does nothing until Run is called.
func New(o Options) *Closer {
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &Closer{opts: o, requested: wake.New(), closings: map[ID]*closing{}, maxWaiting: maxWaiting}
}

// SetProcessLimit sets the number of clients that the mail server serves at a time. It is 0 if that is unknown.
func (cl *Closer) SetProcessLimit(limit int) {
	cl.mu.Lock()
	defer cl.mu.Unlock()

	cl.maxWaiting = maxWaiting
	if limit > 0 {
		cl.maxWaiting = min(maxWaiting, max(1, limit/processesPerWaiting))
	}
}

// Status holds the statistics of a Closer.
type Status struct {
	Closed uint64 // number of closed sessions of blocked clients
	Err    error  // error of the last scan, with a hint if the operator can fix it
}

// Status returns the number of closed sessions and the last error.
func (cl *Closer) Status() Status {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return cl.status
}

// Close starts to close a session, whether or not its client is blocked.
func (cl *Closer) Close(s *Session) {
	c := &closing{Session: *s, isRequested: true}
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if cl.closings[s.ID] != nil {
		return
	}

	cl.closings[s.ID] = c
	if err := cl.advanceLocked([]Session{*s}, time.Now()); err != nil {
		cl.recordErrorLocked(err)
	}
	if cl.closings[s.ID] != nil {
		cl.requested.Notify()
	}
}

// IsClosing reports whether a session is being closed.
func (cl *Closer) IsClosing(id ID) bool {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return cl.closings[id] != nil
}

// Run closes sessions until ctx is canceled. The filter then goes on draining those that are left.
func (cl *Closer) Run(ctx context.Context) error {
	cl.mu.Lock()
	cl.recordErrorLocked(probeDestroy())
	cl.mu.Unlock()

	var lastFullScan time.Time
	fullScans := 0
	isClosing := false
	for {
		var due <-chan time.Time
		if isClosing {
			due = time.After(0)
		} else if fullScans > 0 {
			due = time.After(scanInterval - time.Since(lastFullScan))
		}

		select {
		case <-ctx.Done():
			return nil
		case <-cl.opts.Changed:
			fullScans = scansPerChange
		case <-cl.requested:
			isClosing = true
		case <-due:
		}

		if fullScans > 0 && time.Since(lastFullScan) >= scanInterval {
			lastFullScan = time.Now()
			fullScans--
			isClosing = cl.scan(slices.Concat(cl.opts.SMTPPorts, cl.opts.MailboxPorts))
		} else if isClosing {
			isClosing = cl.scan(cl.opts.SMTPPorts)
		}

		if !task.Sleep(ctx, closingInterval) {
			return nil
		}
	}
}

// scan checks the sessions on the ports, and reports whether any are being closed.
func (cl *Closer) scan(ports []uint16) bool {
	start := time.Now()
	// After an error, the list is incomplete.
	all, err := cl.opts.Namespaces.list(allMembers, stateOpen|stateShutDown, ports)
	isBlocked := make([]bool, len(all))
	for i := range all {
		isBlocked[i] = cl.opts.IsBlocked(&all[i])
	}

	cl.mu.Lock()
	defer cl.mu.Unlock()

	var selected []Session
	isSelected := map[ID]bool{}
	for i, s := range all {
		if isBlocked[i] && cl.closings[s.ID] == nil {
			cl.closings[s.ID] = &closing{Session: s}
		}

		c := cl.closings[s.ID]
		if c == nil || isSelected[s.ID] {
			continue
		}
		if isBlocked[i] || c.isStillRequested(&s, start) {
			isSelected[s.ID] = true
			if c.start.Before(start) { // otherwise Close has seen a later state
				selected = append(selected, s)
			}
		}
	}

	for id, c := range cl.closings {
		if err == nil && !isSelected[id] && c.start.Before(start) { // the session or its block has ended
			cl.forgetLocked(c)
		}
	}

	err = errors.Join(err, cl.advanceLocked(selected, time.Now()))

	isClosing := false
	for _, c := range cl.closings {
		isClosing = isClosing || !c.isAbandoned
	}
	err = errors.Join(err, cl.setDrainingLocked(isClosing))
	cl.recordErrorLocked(err)
	return isClosing
}

// advanceLocked drains the sessions, and resets those that need not or may not wait.
func (cl *Closer) advanceLocked(list []Session, now time.Time) (err error) {
	// The more a client has sent, the more likely it has sent a message, so it is the first to get a place.
	slices.SortStableFunc(list, func(a, b Session) int { return cmp.Compare(b.BytesReceived, a.BytesReceived) })

	var due []*closing
	waiting := 0
	for i := range list {
		s := &list[i]
		c := cl.closings[s.ID]
		if c.isAbandoned {
			continue
		}

		isServed := s.Accepted || s.socket.isShutDown()
		mayOweReply := isServed && s.SentData && slices.Contains(cl.opts.SMTPPorts, s.Port)
		if !mayOweReply {
			c.Session = *s
			due = append(due, c)
			continue
		}

		drainErr := cl.opts.Filter.Drain(s.Peer, s.Port, maxFilterTime)
		activateErr := cl.setDrainingLocked(true)
		err = cmp.Or(err, drainErr, activateErr)

		process, _ := s.ProcessState()
		need := c.update(s, process, now)
		switch {
		case need == needsNothing:
			due = append(due, c)
		case s.socket.isShutDown(): // it occupies no process
		case need == needsReply && waiting >= cl.maxWaiting:
			due = append(due, c)
		default:
			waiting++
		}
	}

	return errors.Join(err, cl.resetLocked(due))
}

// resetLocked resets the sessions. Their processes get an error and their clients a TCP reset.
func (cl *Closer) resetLocked(list []*closing) (first error) {
	var d destroyer
	defer d.close()

	for _, c := range list {
		if c.socket.isShutDown() {
			c.isAbandoned = true
			continue
		}

		err := d.destroy(&c.socket)
		if err != nil && !errors.Is(err, unix.ENOENT) { // ENOENT means that the session has already ended
			c.isAbandoned = true
			first = cmp.Or(first, fmt.Errorf("cannot close a connection: %w", err))
			continue
		}

		if err == nil && !c.isRequested {
			cl.status.Closed++
		}
		cl.forgetLocked(c)
	}
	return first
}

func (cl *Closer) forgetLocked(c *closing) {
	delete(cl.closings, c.ID)
	if !c.start.IsZero() {
		_ = cl.opts.Filter.Drain(c.Peer, c.Port, 0) // after an error, the entry expires
	}
}

func (cl *Closer) setDrainingLocked(active bool) error {
	if active == cl.isDraining {
		return nil
	}
	if err := cl.opts.Filter.ActivateDraining(active); err != nil {
		return err
	}
	cl.isDraining = active
	return nil
}

// recordErrorLocked sets the error of the status, unless that has a permanent one.
func (cl *Closer) recordErrorLocked(err error) {
	old := cl.status.Err
	if _, isPermanent := classifyError(old); isPermanent {
		return
	}

	cl.status.Err, _ = classifyError(err)
	if err == nil {
		return
	}
	if old == nil || old.Error() != cl.status.Err.Error() {
		cl.opts.Log.Warn("cannot close the open connections of blocked clients; their packets are still dropped",
			"error", cl.status.Err)
	}
}

// CheckKernel returns an error with a hint if the kernel cannot close connections. It returns nil if the caller lacks
// the privileges to find that out.
func CheckKernel() error {
	err, _ := classifyError(probeDestroy())
	return err
}

// probeDestroy tries to close a connection that cannot exist, because its ports are 0. The kernel checks for support
// before it looks for the socket (inet_diag_cmd_exact in net/ipv4/inet_diag.c).
func probeDestroy() error {
	var d destroyer
	defer d.close()
	err := d.destroy(&socket{family: unix.AF_INET})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	return nil
}

// classifyError adds a hint to a sock_diag error and reports whether the error is permanent.
func classifyError(err error) (error, bool) {
	switch {
	case err == nil:
		return nil, false
	case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOENT), errors.Is(err, unix.EPROTONOSUPPORT):
		const remedy = "use a kernel with CONFIG_INET_DIAG_DESTROY, and load tcp_diag if it is built as a module"
		return hint.New(remedy, "the kernel does not support SOCK_DESTROY for TCP: %w", err), true
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		const remedy = "grant CAP_NET_ADMIN in the network namespace, " +
			"and include AF_NETLINK in RestrictAddressFamilies="
		return hint.New(remedy, "insufficient privileges: %w", err), true
	case errors.Is(err, unix.EAFNOSUPPORT):
		const remedy = "add AF_NETLINK to RestrictAddressFamilies= in the systemd unit"
		return hint.New(remedy, "netlink sockets are not permitted: %w", err), true
	}
	return err, false
}
