package probation

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A fixture is the kernel, the flood control and the engine of a Listener.
type fixture struct {
	*Listener

	counters     bpf.Counters
	attachments  []bpf.Attachment
	kernelActive bool // whether new trial connections may begin
	admittedPass bool // whether those that have begun pass
	flooded      bool
	running      bool // whether the trial connection is open
	hasName      bool
	attempts     []engine.Attempt
	lookedUp     []netip.Addr
}

func (f *fixture) ActivateTrials(active bool) error {
	f.kernelActive = active
	f.admittedPass = active
	return nil
}

func (f *fixture) SuspendTrials() error {
	f.kernelActive = false
	return nil
}

func (f *fixture) TrialSYNs(context.Context, func(netip.AddrPort, uint16, bool)) error { return nil }

func (f *fixture) Attachments() ([]bpf.Attachment, error) { return f.attachments, nil }

func (f *fixture) Counters() (bpf.Counters, error) { return f.counters, nil }
func (f *fixture) AnyActive() bool                 { return f.flooded }

func (f *fixture) HasServerName(_ context.Context, _ netip.Addr, onFound func()) bool {
	if f.hasName {
		onFound()
	}
	return false
}

func (f *fixture) listSessions([]uint16) ([]sessions.Session, error) {
	if !f.running {
		return nil, nil
	}
	return []sessions.Session{{Client: sessions.Client{Peer: peer, Port: 25}}}, nil
}

func newFixture() *fixture {
	f := &fixture{}
	f.Listener = New(Options{
		MXPorts:         config.Default().Ports.MX,
		Kernel:          f,
		ProcessLimit:    func() int { return 0 },
		Drops:           &DropMeter{Kernel: f, GivesTrials: true},
		Floods:          f,
		Table:           block.New(block.Options{Origin: "mx1"}),
		Warnings:        health.NewWarnings(slog.New(slog.DiscardHandler)),
		OpenConnections: func() []trials.Connection { return []trials.Connection{{Peer: peer, Port: 25}} },
		ListSessions:    f.listSessions,
		Submit:          func(in engine.Input) { f.attempts = append(f.attempts, in.(engine.Attempt)) },
		LookUpListed:    func(a netip.Addr) { f.lookedUp = append(f.lookedUp, a) },
	})
	return f
}

var peer = netip.MustParseAddrPort("198.18.0.1:40000")

// wasDropped is the argument of submit for an attempt that the kernel has not let pass.
const wasDropped = false

// Each step lasts a second. Trials are suspended while the mail server is flooded or the filter drops more than
// maxDropRate packets a second, but the kernel keeps serving a trial that is running.
func TestFloodSuspendsTrials(t *testing.T) {
	f := newFixture()
	now := time.Now()
	for _, tt := range []struct {
		name                    string
		drops                   uint64
		flooded, running        bool
		wantActive, wantAttempt bool
	}{
		{name: "drops before the start", drops: 1e9, wantActive: true, wantAttempt: true},
		{name: "few drops", drops: maxDropRate, wantActive: true, wantAttempt: true},
		{name: "many drops during a trial", drops: maxDropRate + 1, running: true, wantActive: true},
		{name: "many drops", drops: maxDropRate + 1},
		{name: "overloaded mail server", flooded: true},
		{name: "end of the flood", wantActive: true, wantAttempt: true},
	} {
		now = now.Add(time.Second)
		f.counters[bpf.DropExact] += tt.drops
		f.flooded = tt.flooded
		f.running = tt.running
		f.attempts = nil

		f.update(now)
		f.submit(t.Context(), peer, 25, wasDropped)

		if f.kernelActive != tt.wantActive {
			t.Errorf("%s: trials are active in the kernel = %t, want %t", tt.name, f.kernelActive, tt.wantActive)
		}
		if !f.admittedPass {
			t.Errorf("%s: admitted connections are dropped, want them to pass", tt.name)
		}
		if got := len(f.attempts) == 1; got != tt.wantAttempt {
			t.Errorf("%s: got %d attempts; want one: %t", tt.name, len(f.attempts), tt.wantAttempt)
		}
	}
}

// A connection in its handshake may have no socket yet.
func TestStopLetsAdmittedConnectionsContinue(t *testing.T) {
	for _, hasSocket := range []bool{false, true} {
		f := newFixture()
		f.running = hasSocket
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		f.Run(ctx)

		if !f.admittedPass {
			t.Errorf("with a socket %t: admitted connections are dropped, want them to pass", hasSocket)
		}
		if f.kernelActive {
			t.Errorf("with a socket %t: new connections may begin, want none without the agent", hasSocket)
		}
	}
}

// The attempt of a blocked client tells whether it has a mail server's name, but only if it was blocked for stalls.
func TestNameIsLookedUpForStalledClients(t *testing.T) {
	for _, cause := range []block.Cause{block.Flood, block.Dictionary} {
		f := newFixture()
		now := time.Now()
		f.hasName = true
		entry := block.Entry{
			Prefix: netip.PrefixFrom(peer.Addr(), 32),
			Kind:   block.Block,
			Cause:  cause,
			Scope:  block.ScopeMX,
			Until:  now.Add(time.Hour),
		}
		if _, err := f.opts.Table.Apply(entry, now); err != nil {
			t.Fatal(err)
		}

		f.submit(t.Context(), peer, 993, wasDropped)

		got := f.attempts[0]
		if want := cause == block.Flood; got.HasServerName != want {
			t.Errorf("cause %s: HasServerName of the first attempt = %t, want %t", cause, got.HasServerName, want)
		}
		want := trials.Connection{Peer: peer, Port: 993, Service: maillog.ServiceMailbox}
		if got.Connection != want {
			t.Errorf("cause %s: the first attempt is for %+v, want %+v", cause, got.Connection, want)
		}
	}
}

func TestEngineLearnsOfAttemptsMissedInFlood(t *testing.T) {
	for seconds, want := range map[int]int{0: 0, 5: 0, 60: 1} {
		f := newFixture()
		got := 0
		f.opts.Submit = func(in engine.Input) {
			if in == (engine.AttemptsMissed{}) {
				got++
			}
		}

		start := time.Now()
		for i := range 100 {
			f.flooded = i < seconds
			f.update(start.Add(time.Duration(i) * time.Second))
		}
		if got != want {
			t.Errorf("after a flood of %d s, the engine is told %d times, want %d", seconds, got, want)
		}
	}
}

func TestOnlyClientsOfListsAreLookedUp(t *testing.T) {
	f := newFixture()
	now := time.Now()

	feed := block.FeedList{Name: "country"}
	for _, network := range []string{"198.18.1.0/24", "2001:db8:1::/48"} {
		if err := feed.List.Add(netip.MustParsePrefix(network)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := f.opts.Table.SetFeed(feed, now); err != nil {
		t.Fatal(err)
	}

	manual := block.Entry{Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
	imported := manual
	imported.MarkImported()
	manual.Prefix = netip.MustParsePrefix("198.18.2.0/24")
	imported.Prefix = netip.MustParsePrefix("198.18.3.0/24")
	for _, entry := range []block.Entry{manual, imported} {
		if _, err := f.opts.Table.Apply(entry, now); err != nil {
			t.Fatal(err)
		}
	}

	for client, want := range map[string]bool{
		"198.18.1.7":    true,
		"2001:db8:1::7": true,
		"198.18.2.7":    false,
		"198.18.3.7":    true,
		"198.18.4.7":    false, // not blocked
	} {
		f.lookedUp = nil
		f.submit(t.Context(), netip.AddrPortFrom(netip.MustParseAddr(client), 40000), 25, wasDropped)
		if got := len(f.lookedUp) == 1; got != want {
			t.Errorf("%s is looked up = %t, want %t", client, got, want)
		}
	}
}
