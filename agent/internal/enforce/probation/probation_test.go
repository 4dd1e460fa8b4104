package probation

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// A fixture is the kernel, the flood control and the engine of a Listener.
type fixture struct {
	*Listener
	Kernel
	counters                                bpf.Counters
	kernelActive, flooded, running, hasName bool
	attempts                                []engine.Attempt
}

func (x *fixture) ActivateTrials(active bool) error {
	x.kernelActive = active
	return nil
}
func (x *fixture) Counters() (bpf.Counters, error) { return x.counters, nil }
func (x *fixture) AnyActive() bool                 { return x.flooded }

func (x *fixture) HasServerName(_ context.Context, _ netip.Addr, onFound func()) bool {
	if x.hasName {
		onFound()
	}
	return false
}

func (x *fixture) listSessions([]uint16) ([]sessions.Session, error) {
	if !x.running {
		return nil, nil
	}
	return []sessions.Session{{Client: sessions.Client{Peer: peer, Port: 25}}}, nil
}

func newFixture() *fixture {
	x := &fixture{}
	x.Listener = New(Options{
		MXPorts:         config.Default().Ports.MX,
		Kernel:          x,
		Floods:          x,
		Table:           block.New(block.Options{Origin: "mx1"}),
		Warnings:        health.NewWarnings(slog.New(slog.DiscardHandler)),
		OpenConnections: func() []trials.Connection { return []trials.Connection{{Peer: peer, Port: 25}} },
		ListSessions:    x.listSessions,
		Submit:          func(in engine.Input) { x.attempts = append(x.attempts, in.(engine.Attempt)) },
	})
	return x
}

var peer = netip.MustParseAddrPort("198.18.0.1:40000")

func TestFloodSuspendsTrials(t *testing.T) {
	x := newFixture()
	now := time.Now()
	for _, c := range []struct {
		name                    string
		drops                   uint64
		flooded, running        bool
		wantActive, wantAttempt bool
	}{
		{"drops before the start", 1e9, false, false, true, true},
		{"few drops", 20_000, false, false, true, true},
		{"many drops during a trial", 20_001, false, true, true, false},
		{"many drops", 20_001, false, false, false, false},
		{"overloaded mail server", 0, true, false, false, false},
		{"end of the flood", 0, false, false, true, true},
	} {
		now = now.Add(time.Second)
		x.counters[bpf.DropExact] += c.drops
		x.flooded = c.flooded
		x.running = c.running
		x.attempts = nil
		x.update(now)
		x.submit(t.Context(), peer, 25, false)
		if x.kernelActive != c.wantActive || (len(x.attempts) == 1) != c.wantAttempt {
			t.Errorf("%s: active is %t with %d attempts, want %t and an attempt: %t", c.name, x.kernelActive, len(x.attempts), c.wantActive, c.wantAttempt)
		}
	}
}

func TestNameIsLookedUpForStalledClients(t *testing.T) {
	for _, cause := range []block.Cause{block.Flood, block.Dictionary} {
		x := newFixture()
		now := time.Now()
		x.hasName = true
		entry := block.Entry{
			Prefix: netip.PrefixFrom(peer.Addr(), 32),
			Kind:   block.Block,
			Cause:  cause,
			Scope:  block.ScopeMX,
			Until:  now.Add(time.Hour),
		}
		if _, err := x.opts.Table.Apply(entry, now); err != nil {
			t.Fatal(err)
		}
		x.submit(t.Context(), peer, 993, false)
		if got := x.attempts[0]; got.HasServerName != (cause == block.Flood) || got.Service != maillog.ServiceMailbox || got.Peer != peer {
			t.Errorf("cause %s: the first attempt is %+v", cause, got)
		}
	}
}
