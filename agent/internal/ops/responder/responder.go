package responder

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

const (
	heartbeatInterval = time.Second
	leaseDuration     = 3 * time.Second // the kernel stops redirecting this long after the last heartbeat
	inviteTTL         = 10 * time.Second
	minReplyInterval  = time.Hour       // between explanations to the same source
	closeGracePeriod  = 3 * time.Second // lets the final packets of a session through

	dryRunReason = "nobody is blocked in a dry run"

	maxSessions    = 200
	maxLostPackets = 20 // this many invited packets without a connection indicate misrouting
)

// sessionTimeouts allow for senders with a slow DNS resolver, which may pause for several seconds.
var sessionTimeouts = Timeouts{Command: 15 * time.Second, Session: time.Minute}

// Responder explains blocks to senders in an SMTP reply. It is nil if tell_blocked is off.
type Responder struct {
	o      Options
	shield kernel // nil in a dry run

	mu             sync.Mutex // guards the fields below
	name           string     // MX name of this host
	unsafeReason   string     // why replies are unsafe; empty if they are safe
	failure        string     // why the server failed; empty if it works
	server         *Server
	passedBaseline uint64 // value of the PassAnswered counter from which lost packets are counted
	stats          control.ResponderStatus
}

// kernel is the part of [bpf.Shield] that a Responder uses.
type kernel interface {
	AnswerAt(v4, v6 *net.TCPListener) error
	Answering(until time.Time) error
	BlockedSYNs(ctx context.Context, f func(peer netip.AddrPort)) error
	Invite(peer netip.AddrPort, d time.Duration) error
	Prolong(peer netip.AddrPort, d, quiet time.Duration) error
	Ignore(source netip.Addr, d time.Duration) error
	HasRedirected() (bool, error)
	Counters() (bpf.Counters, error)
}

// Options holds the dependencies of a Responder.
type Options struct {
	Config   *config.Config
	Node     string
	Shield   *bpf.Shield // nil in a dry run
	Table    *block.Table
	Resolver *resolve.Resolver
	MXs      *allowlist.OwnMXs
	Warnings *health.Warnings
	Panics   *health.Panics
	Log      *slog.Logger
	Off      func() bool          // reports whether the shield is switched off
	Flooded  func() bool          // reports whether admission control is delaying unknown clients
	Own      func() []netip.Addr  // returns the addresses of this host
	Peers    func() []block.Never // returns the other nodes of the cluster
	// Known reports whether this host or a peer may have accepted mail from a source.
	Known func(netip.Addr) bool
	// Rules returns the rules that caused a block, or "" if they are unknown.
	Rules func(e *block.Entry, a netip.Addr) string
	// Link returns the URL of the page for blocked senders, or "" if there is none.
	Link func(source netip.Addr, until time.Time) string
}

func New(o Options) *Responder {
	if !o.Config.TellBlocked.Enabled {
		return nil
	}
	initialReason := "not yet known whether answers would do harm"
	if o.Config.DryRun {
		initialReason = dryRunReason
	}
	r := &Responder{o: o, name: o.Node, unsafeReason: initialReason, stats: control.ResponderStatus{Why: initialReason}}
	if o.Shield != nil {
		r.shield = o.Shield
	}
	return r
}

// Run replies to blocked senders until ctx is canceled. If that fails, their packets are dropped as usual and the rest
// of the agent continues. Run may be called again after a panic.
func (r *Responder) Run(ctx context.Context) {
	if r == nil || r.shield == nil { // a dry run has no shield
		return
	}
	defer r.reset()
	all, ctx := task.WithContext(ctx)
	all.Go(func() { r.monitorSafety(ctx) })
	all.Go(func() {
		defer func() { _ = r.shield.Answering(time.Time{}) }() // ends the lease early
		r.heartbeat(ctx, all)
		task.Every(ctx, heartbeatInterval, func(time.Time) { r.heartbeat(ctx, all) })
	})
	all.Wait()
}

// reset discards the server, whose listeners are closed, so that the next Run opens new ones.
func (r *Responder) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.server, r.failure = nil, ""
}

// heartbeat renews the lease under which the kernel reports blocked SYNs and passes invited connections.
func (r *Responder) heartbeat(ctx context.Context, all *task.Group) {
	why := r.disabledReason()
	if why == "" {
		why = r.ensureListening(ctx, all)
	}
	until := time.Time{}
	if why == "" {
		until = time.Now().Add(leaseDuration)
	}
	if err := r.shield.Answering(until); err != nil {
		why = cmp.Or(why, err.Error())
	}
	r.mu.Lock()
	was := r.stats.Why
	r.stats.Why = why
	r.mu.Unlock()
	if was != why && r.o.Warnings.ShouldLog("answers", time.Minute, time.Now()) {
		if why == "" {
			r.o.Log.Info("blocked senders hear why they are blocked")
		} else {
			r.o.Log.Info("blocked senders hear nothing", "why", why)
		}
	}
}

// disabledReason returns why the responder is currently inactive, or "" if it is active.
func (r *Responder) disabledReason() string {
	if r.o.Off() {
		return "the shield is off"
	}
	if r.o.Flooded() { // only a flood on the MX ports counts
		return "the mail server is full of strangers"
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stats.Begun == 0 && r.invitesLostLocked() {
		r.passedBaseline += maxLostPackets // detection restarts after the next safety check
		r.unsafeReason = "connections that the agent invites do not reach it: they are passed on, as to a container"
	}
	return cmp.Or(r.failure, r.unsafeReason)
}

// invitesLostLocked reports whether invited connections are being routed somewhere other than the responder.
func (r *Responder) invitesLostLocked() bool {
	if r.stats.Invited == 0 {
		return false
	}
	c, err := r.shield.Counters()
	if err != nil || c[bpf.PassAnswered]-r.passedBaseline < maxLostPackets {
		return false
	}
	// Packets without a connection may also come from a port scanner, so check whether the kernel redirected any.
	steered, err := r.shield.HasRedirected()
	if steered {
		r.passedBaseline = c[bpf.PassAnswered]
	}
	return err == nil && !steered
}

// ensureListening starts the server unless it is running. It returns the reason for a failure, or "".
func (r *Responder) ensureListening(ctx context.Context, all *task.Group) (why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.server != nil {
		return ""
	}
	v4, v6, err := r.listen(ctx)
	if err != nil {
		r.failure = hint.Text(err)
		r.o.Warnings.Warn("answers", "tell_blocked does not work here", err)
		return r.failure
	}
	if c, err := r.shield.Counters(); err == nil {
		r.passedBaseline = c[bpf.PassAnswered]
	}
	for _, l := range []*net.TCPListener{v4, v6} {
		if l != nil {
			all.Go(func() { r.recordFailure(r.server.Serve(ctx, l)) })
		}
	}
	all.Go(func() { r.recordFailure(r.shield.BlockedSYNs(ctx, r.handleBlockedSYN)) })
	return ""
}

// recordFailure disables the responder and raises a warning if one of its goroutines ended with an error.
func (r *Responder) recordFailure(err error) {
	if err == nil {
		return
	}
	r.mu.Lock()
	r.failure = err.Error()
	r.mu.Unlock()
	r.o.Warnings.Warn("answers", "tell_blocked has stopped", err)
}

// listen creates the server and its listeners, and makes the kernel redirect invited connections to them.
func (r *Responder) listen(ctx context.Context) (v4, v6 *net.TCPListener, err error) {
	server, err := NewServer(ServerOptions{
		Name: r.name, MaxSessions: maxSessions, Timeouts: sessionTimeouts,
		Accept: r.acceptSession, Reject: r.rejectionFor, OnClose: r.endSession,
		OnPanic: func(v any, stack []byte) { r.o.Panics.Record("answer to a blocked sender", v, stack) },
	})
	if err != nil {
		return nil, nil, err
	}
	var lc net.ListenConfig
	lc.SetMultipathTCP(false) // the kernel can redirect only to plain TCP sockets
	open := func(network, addr string) (*net.TCPListener, error) {
		l, err := lc.Listen(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return l.(*net.TCPListener), nil
	}
	if v4, err = open("tcp4", "127.0.0.1:0"); err != nil {
		return nil, nil, fmt.Errorf("listen for blocked senders: %w", err)
	}
	if v6, err = open("tcp6", "[::1]:0"); err != nil {
		r.o.Log.Debug("no IPv6 here: blocked senders hear why by IPv4 only", "error", err)
	}
	if err := r.shield.AnswerAt(v4, v6); err != nil {
		v4.Close()
		if v6 != nil {
			v6.Close()
		}
		return nil, nil, err
	}
	r.server = server
	return v4, v6, nil
}

// decide returns the block decision for source, and whether the source is eligible for an explanation.
func (r *Responder) decide(source netip.Addr) (d block.Decision, mayReply bool) {
	if r.o.Off() { // a session can still be open after filtering is switched off
		return d, false
	}
	p, now := netip.PrefixFrom(source, source.BitLen()), time.Now()
	d = r.o.Table.Decide(p, now)
	if !d.Drop || d.By == nil {
		return d, false
	}
	// A source that is blocked for brute force gets no reply, even if it is also blocked for another cause.
	isBruteForce := func(e block.Entry) bool {
		return e.Kind == block.Block && e.Cause == block.AuthBrute && (e.Until.IsZero() || e.Until.After(now))
	}
	return d, !isBruteForce(*d.By) && !slices.ContainsFunc(r.o.Table.CoveringEntries(p), isBruteForce)
}

// handleBlockedSYN decides whether to invite a blocked source, which redirects its retransmitted SYN to the responder.
func (r *Responder) handleBlockedSYN(peer netip.AddrPort) {
	d, mayReply := r.decide(peer.Addr())
	var err error
	invited := false
	switch {
	case mayReply:
		invited = true
		err = r.shield.Invite(peer, inviteTTL)
	case d.Drop:
		err = r.shield.Ignore(peer.Addr(), minReplyInterval)
	}
	if err != nil && r.o.Warnings.ShouldLog("invite", time.Minute, time.Now()) {
		r.o.Log.Warn("a blocked sender cannot be told why", "error", err)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stats.Knocks++
	if invited {
		r.stats.Invited++
	}
}

// acceptSession reports whether a new connection gets a session. It declines local processes that connect to the port
// directly.
func (r *Responder) acceptSession(peer netip.AddrPort) bool {
	if peer.Addr().IsLoopback() {
		return false
	}
	r.mu.Lock()
	r.stats.Begun++
	r.mu.Unlock()
	if d, mayReply := r.decide(peer.Addr()); d.Drop && !mayReply { // blocked for brute force since the invitation
		_ = r.shield.Ignore(peer.Addr(), minReplyInterval) // on error, the invitation expires in a few seconds
		return false
	}
	return r.shield.Prolong(peer, sessionTimeouts.Session+closeGracePeriod, minReplyInterval) == nil
}

func (r *Responder) rejectionFor(peer netip.AddrPort) Rejection {
	d, _ := r.decide(peer.Addr())
	r.mu.Lock()
	name := r.name
	r.mu.Unlock()
	contact := r.o.Config.TellBlocked.Contact
	if link := r.o.Link(peer.Addr(), d.Until); link != "" {
		contact = strings.TrimSuffix(link+" or "+contact, " or ")
	}
	rules := ""
	if d.Drop && d.By != nil {
		rules = r.o.Rules(d.By, peer.Addr())
	}
	return buildRejection(&d, rules, peer.Addr(), name, contact, !r.o.Known(peer.Addr()))
}

// endSession stops passing the packets of a finished session after a short grace period.
func (r *Responder) endSession(peer netip.AddrPort, rejected bool) {
	_ = r.shield.Prolong(peer, closeGracePeriod, minReplyInterval) // on error, the invitation expires in a minute
	r.mu.Lock()
	defer r.mu.Unlock()
	if rejected {
		r.stats.Heard++
	}
}

// HasSession reports whether source is connected to the responder. Such a connection looks like one to the MTA.
func (r *Responder) HasSession(source netip.Addr) bool {
	if r == nil {
		return false
	}
	r.mu.Lock()
	server := r.server
	r.mu.Unlock()
	return server != nil && server.HasSession(source)
}

// Status adds the responder's state and counters to the status.
func (r *Responder) Status(to *control.Status, _ map[string]string) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.stats
	to.Told = &s
}
