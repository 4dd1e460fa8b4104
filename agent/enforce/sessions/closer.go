// Package sessions lists the mail server's connections with sock_diag(7), and closes them without losing a reply.
//
// A Closer closes the sessions of blocked clients, for which the mail server would otherwise keep a process until it
// times out, and those that flood control selects. An immediate reset could lose the reply to a message, and the client
// would then deliver that message again. A session is therefore closed in two steps:
//
//  1. The eBPF filter drains the session: it drops the client's data, but passes its acknowledgements, so that the
//     server's replies still arrive.
//  2. When the server owes no more replies (see closing.go), the Closer resets the connection with SOCK_DESTROY.
//
// Linux cannot reset a Multipath TCP connection, only its subflows. The client can then send nothing, but the server's
// process notices the end only after net.mptcp.close_timeout, which is a minute by default.
//
// A client that is still connecting when its block begins may get no reset. It then waits for its own timeout. Postfix
// waits five minutes for the greeting.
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
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
)

// A Filter is the part of bpf.Shield that drains connections.
type Filter interface {
	// ActivateDraining switches draining on or off for all connections.
	ActivateDraining(active bool) error
	// Drain drops the data of one connection for the time d. A time of 0 ends that.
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
	// A scan lists the sessions and advances those that are being closed. It takes milliseconds, so changes of the
	// blocks cause at most one in each scanInterval. While sessions are being closed, the SMTP ports are scanned every
	// closingInterval.
	scanInterval    = time.Second
	closingInterval = 100 * time.Millisecond
	// Each change causes scansPerChange scans. The first may miss a handshake that a packet in flight is about to
	// complete, or a socket in a busy socket table.
	scansPerChange = 2
)

// A Closer closes sessions. It is safe for concurrent use.
type Closer struct {
	opts         Options
	requested    wake.Signal // notified when Close has left a session for Run to finish
	processLimit atomic.Int64

	mu         sync.Mutex
	closings   map[ID]*closing // the sessions that are being closed
	maxWaiting int             // limit on the sessions that wait for a reply other than that to a message
	isDraining bool            // whether draining is active in the filter
	status     Status
}

// New returns a Closer. It does nothing until Run is called.
func New(o Options) *Closer {
	return &Closer{opts: o, requested: wake.New(), closings: map[ID]*closing{}, maxWaiting: maxWaiting}
}

// SetProcessLimit sets the number of clients that the mail server serves at a time. It is 0 if that is unknown.
func (cl *Closer) SetProcessLimit(limit int) {
	cl.mu.Lock()
	defer cl.mu.Unlock()

	cl.processLimit.Store(int64(max(0, limit)))
	cl.maxWaiting = maxWaiting
	if limit > 0 {
		cl.maxWaiting = min(maxWaiting, max(1, limit/processesPerWaiting))
	}
}

// ProcessLimit returns the value of the last call of SetProcessLimit.
func (cl *Closer) ProcessLimit() int { return int(cl.processLimit.Load()) }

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

// Close starts to close a session, whether or not its client is blocked. If the session cannot be reset at once, Run
// completes that.
func (cl *Closer) Close(s *Session) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	if cl.closings[s.ID] != nil {
		return
	}

	cl.closings[s.ID] = &closing{Session: *s, isRequested: true}
	if err := cl.advanceLocked([]Session{*s}, time.Now()); err != nil {
		cl.recordErrorLocked(err)
	}
	if cl.closings[s.ID] != nil { // it is waiting for a reply
		cl.requested.Notify()
	}
}

// IsClosing reports whether a session is being closed.
func (cl *Closer) IsClosing(id ID) bool {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return cl.closings[id] != nil
}

// Run closes sessions until ctx is canceled. After that, the filter goes on draining the sessions that are left.
func (cl *Closer) Run(ctx context.Context) error {
	cl.mu.Lock()
	cl.recordErrorLocked(probeDestroy())
	cl.mu.Unlock()

	var lastFullScan time.Time // a full scan includes the mailbox ports
	pendingFullScans := 0      // number of full scans that are still due
	isClosing := false
	for {
		// Wait until there is work. The channel stays nil if no scan is due.
		var scanDue <-chan time.Time
		if isClosing {
			scanDue = time.After(0)
		} else if pendingFullScans > 0 {
			scanDue = time.After(scanInterval - time.Since(lastFullScan))
		}

		select {
		case <-ctx.Done():
			return nil
		case <-cl.opts.Changed:
			pendingFullScans = scansPerChange
		case <-cl.requested:
			isClosing = true
		case <-scanDue:
		}

		if pendingFullScans > 0 && time.Since(lastFullScan) >= scanInterval {
			lastFullScan = time.Now()
			pendingFullScans--
			isClosing = cl.scan(slices.Concat(cl.opts.SMTPPorts, cl.opts.MailboxPorts))
		} else if isClosing {
			isClosing = cl.scan(cl.opts.SMTPPorts)
		}

		if !task.Sleep(ctx, closingInterval) {
			return nil
		}
	}
}

// scan starts to close the blocked sessions on the ports, and advances all that are being closed. It reports whether
// any still are.
func (cl *Closer) scan(ports []uint16) (isClosing bool) {
	// List the sessions and check their blocks without the lock. After an error, the list is incomplete.
	scanStart := time.Now()
	all, listErr := cl.opts.Namespaces.list(allMembers, stateOpen|stateShutDown, ports)
	isBlocked := make([]bool, len(all))
	for i := range all {
		isBlocked[i] = cl.opts.IsBlocked(&all[i])
	}

	cl.mu.Lock()
	defer cl.mu.Unlock()

	// Select the sessions that must still be closed. A dump may contain a socket twice.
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
		if isBlocked[i] || c.isStillRequested(&s, scanStart) {
			isSelected[s.ID] = true
			if c.start.Before(scanStart) { // otherwise Close has added it during this scan, with newer data
				selected = append(selected, s)
			}
		}
	}

	// Forget the others, because they or their blocks have ended. That is certain only if the list is complete.
	for id, c := range cl.closings {
		mayHaveEnded := !isSelected[id] && c.start.Before(scanStart)
		if mayHaveEnded && listErr == nil {
			cl.forgetLocked(c)
		}
	}

	advanceErr := cl.advanceLocked(selected, time.Now())

	// The filter needs to drain only while a session is waiting.
	for _, c := range cl.closings {
		isClosing = isClosing || !c.isAbandoned
	}
	drainErr := cl.setDrainingLocked(isClosing)
	cl.recordErrorLocked(errors.Join(listErr, advanceErr, drainErr))
	return isClosing
}

// advanceLocked takes the next step for sessions that are in cl.closings. It drains those that may be owed a reply, and
// resets those that need not or may not wait for one. It sorts list.
func (cl *Closer) advanceLocked(list []Session, now time.Time) (err error) {
	// Only cl.maxWaiting sessions may wait. Prefer the clients that have sent the most, which may have sent a message.
	slices.SortStableFunc(list, func(a, b Session) int { return cmp.Compare(b.BytesReceived, a.BytesReceived) })

	var toReset []*closing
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
			toReset = append(toReset, c)
			continue
		}

		drainErr := cl.opts.Filter.Drain(s.Peer, s.Port, maxFilterTime)
		activateErr := cl.setDrainingLocked(true)
		err = cmp.Or(err, drainErr, activateErr)

		process, _ := s.ProcessState() // after an error, the state is unknown
		need := c.update(s, process, now)
		switch {
		case need == needsNothing:
			toReset = append(toReset, c)
		case s.socket.isShutDown(): // it occupies no process, so it waits without counting against the limit
		case need == needsReply && waiting >= cl.maxWaiting:
			toReset = append(toReset, c)
		default:
			waiting++
		}
	}

	resetErr := cl.resetLocked(toReset)
	return errors.Join(err, resetErr)
}

// resetLocked resets the sessions and forgets them. Their processes get an error and their clients a TCP reset. A
// session that cannot be reset is marked as abandoned. resetLocked returns the first error.
func (cl *Closer) resetLocked(list []*closing) (firstErr error) {
	for _, c := range list {
		if c.socket.isShutDown() { // it must not be destroyed; see stateShutDown
			c.isAbandoned = true
			continue
		}

		err := c.socket.destroy()
		if err != nil && !hasEnded(err) {
			c.isAbandoned = true
			firstErr = cmp.Or(firstErr, fmt.Errorf("cannot close a connection: %w", err))
			continue
		}

		if err == nil && !c.isRequested {
			cl.status.Closed++
		}
		cl.forgetLocked(c)
	}
	return firstErr
}

// hasEnded reports whether an error of SOCK_DESTROY means that the session has already ended. For a socket that has
// reached TIME_WAIT, Linux 5.10 returns the same error as a kernel without SOCK_DESTROY (tcp_abort in net/ipv4/tcp.c).
func hasEnded(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP) && probeDestroy() == nil
}

// forgetLocked stops following a session, and ends its draining if that has begun.
func (cl *Closer) forgetLocked(c *closing) {
	delete(cl.closings, c.ID)
	if c.hasStarted() {
		_ = cl.opts.Filter.Drain(c.Peer, c.Port, 0) // after an error, the filter's entry expires by itself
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

// recordErrorLocked sets or clears the error of the status, unless that has a permanent one. It logs a new error.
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
	impossible := socket{family: unix.AF_INET}
	err := impossible.destroy()
	if errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	return nil
}

// classifyError adds a hint to a sock_diag error and reports whether the error is permanent.
func classifyError(err error) (error, bool) {
	switch {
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
