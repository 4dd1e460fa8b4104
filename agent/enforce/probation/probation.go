// Package probation connects the kernel to the engine's trials. In a trial, a blocked client may open a few connections
// to show that it is legitimate after all, and loses its block if it does.
//
// The BPF program reports the SYNs of blocked clients. A Listener passes them to the engine, which decides whether a
// trial is due. The engine then grants that connection, or makes an offer with which the client's next connections
// pass at once. The Listener also tells the engine when trial connections have ended.
//
// Trials wait during a packet flood, which a DropMeter detects and shows in the status.
//
// Package trials has the rules, and bpf/c/trials.h describes the kernel side.
package probation

import (
	"context"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// timeScale is the factor by which the pauses between trials are shortened. End-to-end tests override it with the
// linker's -X flag.
var timeScale = "1"

// NewSchedule returns an empty schedule for the agent.
func NewSchedule() *trials.Schedule {
	speedup, _ := strconv.Atoi(timeScale)
	return trials.New(speedup)
}

// minAttemptTime is how long a mail server retransmits a SYN at least, so a shorter suspension hides no attempt.
const minAttemptTime = 15 * time.Second

// A Kernel is the part of [bpf.Shield] that reports connection attempts and drops.
type Kernel interface {
	ActivateTrials(active bool) error
	// SuspendTrials admits no further connections, but lets those that have begun continue.
	SuspendTrials() error
	// TrialSYNs calls f for each reported SYN until ctx is done. hasPassed is set if an offer has let the SYN pass.
	TrialSYNs(ctx context.Context, f func(peer netip.AddrPort, port uint16, hasPassed bool)) error
	Counters() (bpf.Counters, error)
	Attachments() ([]bpf.Attachment, error)
}

// Floods is the part of flood control that trials depend on.
type Floods interface {
	// AnyActive reports whether a flood is in progress.
	AnyActive() bool
	// HasServerName reports whether a client is known to have a mail server's name, and calls onFound if it learns so
	// later.
	HasServerName(ctx context.Context, a netip.Addr, onFound func()) bool
}

// Options holds the dependencies of a Listener.
type Options struct {
	MXPorts []uint16

	Kernel   Kernel
	Table    *block.Table
	Floods   Floods
	Drops    *DropMeter
	Warnings *health.Warnings
	// OpenConnections returns the trial connections whose end has not been submitted.
	OpenConnections func() []trials.Connection
	ListSessions    func(ports []uint16) ([]sessions.Session, error)
	ProcessLimit    func() int         // see engine.Attempt
	Submit          func(engine.Input) // passes a fact to the engine
	// LookUpListed receives the clients that a feed or an imported block has rejected.
	LookUpListed func(netip.Addr)
}

// A Listener submits the connection attempts of blocked clients and the end of their connections, except during a
// flood. A nil Listener does nothing.
type Listener struct {
	opts        Options
	isSuspended atomic.Bool
	opened      wake.Signal // notified when the kernel has let a trial connection pass
	suspendedAt time.Time   // used only by update
}

// New returns a Listener.
func New(o Options) *Listener { return &Listener{opts: o, opened: wake.New()} }

// IsSuspended reports whether a flood suspends trials.
func (l *Listener) IsSuspended() bool { return l != nil && l.isSuspended.Load() }

// Run submits connection attempts until ctx is canceled.
func (l *Listener) Run(ctx context.Context) {
	if l == nil {
		return
	}

	var workers task.Group
	defer workers.Wait()
	workers.Go(func() {
		err := l.opts.Kernel.TrialSYNs(ctx, func(peer netip.AddrPort, port uint16, hasPassed bool) {
			l.submit(ctx, peer, port, hasPassed)
		})
		l.opts.Warnings.Check("trials reader", "cannot read connection attempts, so blocked clients get no trials", err)
	})
	workers.Go(func() { l.followConnections(ctx) })

	l.update(time.Now())
	task.Every(ctx, time.Second, l.update)

	// Trials are never deactivated, because a connection may have begun that has no socket yet, or that the engine has
	// not seen. If its handshake were interrupted, the client would wait minutes for the greeting.
	_ = l.opts.Kernel.SuspendTrials()
}

// The trial connections are checked minCheckInterval after one has opened, and then less and less often.
const (
	minCheckInterval = 250 * time.Millisecond
	maxCheckInterval = 4 * time.Second
)

// followConnections submits the end of trial connections until ctx is canceled. Not every mail server logs that, so it
// checks whether their sockets still exist.
func (l *Listener) followConnections(ctx context.Context) {
	var next <-chan time.Time // nil while no connection is open
	var interval time.Duration
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.opened:
			interval = minCheckInterval
			task.Sleep(ctx, interval)
		case <-next:
			interval = min(2*interval, maxCheckInterval)
		}

		open := l.opts.OpenConnections()
		next = nil
		if len(open) > 0 {
			next = time.After(interval)
		}

		if l.IsSuspended() {
			continue
		}
		ended := l.selectEnded(open)
		if len(ended) > 0 {
			l.opts.Submit(engine.ConnectionsEnded(ended))
		}
	}
}

// selectEnded returns the connections for which this host has no socket.
func (l *Listener) selectEnded(list []trials.Connection) []trials.Connection {
	if len(list) == 0 {
		return nil
	}

	var ports []uint16
	for _, c := range list {
		ports = append(ports, c.Port)
	}
	slices.Sort(ports)

	// After an error, connections count as ended too early. The trial's budget still limits what the client can do.
	found, _ := l.opts.ListSessions(slices.Compact(ports))
	exists := map[netip.AddrPort]bool{}
	for _, session := range found {
		exists[session.Peer] = true
	}

	return slices.DeleteFunc(slices.Clone(list), func(c trials.Connection) bool { return exists[c.Peer] })
}

// hasOpenConnections reports whether any trial connection still has a socket.
func (l *Listener) hasOpenConnections() bool {
	open := l.opts.OpenConnections()
	return len(l.selectEnded(open)) < len(open)
}

// update suspends trials during a flood or above maxDropRate, and resumes them afterwards.
func (l *Listener) update(now time.Time) {
	isPacketFlood := l.opts.Drops.measure(now)
	isFlooded := isPacketFlood || l.opts.Floods.AnyActive()

	switch wasFlooded := l.isSuspended.Load(); {
	case isFlooded && !wasFlooded:
		l.suspendedAt = now
	case wasFlooded && !isFlooded && now.Sub(l.suspendedAt) > minAttemptTime:
		l.opts.Submit(engine.AttemptsMissed{})
	}
	l.isSuspended.Store(isFlooded)

	// A trial that is in use keeps its offers in a flood. Repeating a call lets the kernel side clean up ended trials.
	var err error
	if !isFlooded || l.hasOpenConnections() {
		err = l.opts.Kernel.ActivateTrials(true)
	} else {
		err = l.opts.Kernel.SuspendTrials()
	}
	l.opts.Warnings.Check("trials switch", "cannot switch trial connections on or off in the eBPF filter", err)
}

// submit passes a connection attempt to the engine. hasPassed is set if the kernel has let it pass. Other attempts are
// not submitted during a flood.
func (l *Listener) submit(ctx context.Context, peer netip.AddrPort, port uint16, hasPassed bool) {
	if !hasPassed && (l.IsSuspended() || l.opts.Floods.AnyActive()) {
		return
	}

	connection := trials.Connection{Peer: peer, Port: port, Service: maillog.ServiceSubmission}
	if slices.Contains(l.opts.MXPorts, port) {
		connection.Service = maillog.ServiceMX
	} else if slices.Contains(config.MailboxPorts, port) {
		connection.Service = maillog.ServiceMailbox
	}

	// If flood control has blocked the client, the engine also needs to know whether it has the name of a server.
	// If the name is found only later, the attempt is submitted again.
	addr := peer.Addr()
	limit := l.opts.ProcessLimit()
	attempt := engine.Attempt{Connection: connection, IsOpen: hasPassed, ProcessLimit: limit}
	decision := l.opts.Table.Decide(netip.PrefixFrom(addr, addr.BitLen()), time.Now())
	if decision.By != nil && decision.By.Cause == block.Flood {
		attempt.HasServerName = l.opts.Floods.HasServerName(ctx, addr, func() {
			l.opts.Submit(engine.Attempt{Connection: connection, HasServerName: true, ProcessLimit: limit})
		})
	}

	// Nobody has checked the name of a client that is blocked by a list. A domain: entry may cover it.
	if decision.Drop && (decision.By.Cause == block.Feed || decision.By.IsImported()) {
		l.opts.LookUpListed(addr)
	}

	l.opts.Submit(attempt)
	if hasPassed {
		l.opened.Notify()
	}
}
