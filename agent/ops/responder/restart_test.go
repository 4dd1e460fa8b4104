package responder

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/store/storetest"
	"github.com/mxshield/mxshield/bpf"
)

// fakeKernel records the listener and the lease, and reports one SYN in each call of BlockedSYNs.
type fakeKernel struct {
	kernelShield
	listener  atomic.Pointer[net.TCPListener]
	answering atomic.Bool
	fault     tasktest.Fault
}

func (k *fakeKernel) AnswerAt(v4, _ *net.TCPListener) error {
	k.listener.Store(v4)
	return nil
}

func (k *fakeKernel) Answering(until time.Time) error {
	k.answering.Store(!until.IsZero())
	return nil
}

func (k *fakeKernel) Counters() (c bpf.Counters, err error) { return c, nil }

func (k *fakeKernel) BlockedSYNs(ctx context.Context, f func(netip.AddrPort)) error {
	k.fault.Check()
	f(netip.MustParseAddrPort("198.51.100.7:40000"))
	<-ctx.Done()
	return nil
}

// After a panic, Run must close its listener and stop the redirection, so that the next Run can start afresh.
func TestRunRestartsAfterPanic(t *testing.T) {
	t.Parallel()

	// Replies are enabled only if a mail server listens and this host is the only MX of its domain.
	mta, err := net.Listen("tcp", ":0") // a listener on loopback does not count as a mail server
	must(t, err)
	t.Cleanup(func() { mta.Close() })
	names, resolver, _ := resolvetest.Serve(t)
	names.Set("example.org.", "MX", "10 mx.example.org.")
	names.Set("mx.example.org.", "A", "192.0.2.25")

	log := healthtest.Logger(t)
	state := storetest.Open(t, t.TempDir())
	no := func() bool { return false }
	r := New(Options{
		TellBlocked: config.TellBlocked{Enabled: true},
		Block:       config.DefaultBlock(),
		MXPorts:     []uint16{mta.Addr().(*net.TCPAddr).AddrPort().Port()},
		Node:        "mx1",
		Table:       block.New(block.Options{Origin: "mx1"}),
		Resolver:    resolver,
		MXs:         allowlist.NewOwnMXs([]string{"example.org"}, nil, resolver, state, func() {}, log),
		Warnings:    health.NewWarnings(log),
		Panics:      health.NewPanics(log),
		Log:         log,
		IsShieldOff: no,
		IsFlooded:   no,
		OwnAddrs:    func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("192.0.2.25")} },
		Peers:       func() []block.Never { return nil },
	})
	kernel := new(fakeKernel)
	r.shield = kernel
	if _, risk := r.checkSafety(t.Context()); risk != "" {
		t.Fatal("the responder cannot be enabled:", risk)
	}

	kernel.fault.Arm()
	tasktest.Start(t, r.Run).WantPanic()
	old := kernel.listener.Load()
	if isOpen(old) {
		t.Fatal("after the panic, the listener is still open")
	}
	if kernel.answering.Load() {
		t.Fatal("after the panic, the kernel still passes connections to the listener")
	}

	tasktest.Start(t, r.Run)
	tasktest.Await(t, "the first SYN", func() bool {
		var s control.Status
		r.Status(&s, nil)
		return s.Told.Knocks == 1 && kernel.answering.Load()
	})
	if l := kernel.listener.Load(); l == old || !isOpen(l) {
		t.Error("after the restart, no new listener is open")
	}
}

// isOpen reports whether a listener is open. Setting a deadline fails on a closed one.
func isOpen(l *net.TCPListener) bool { return l.SetDeadline(time.Time{}) == nil }
