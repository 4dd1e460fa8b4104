package probation

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var (
	knownSender = netip.MustParsePrefix("198.51.100.7/32")
	t0          = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
)

// fixture fakes the BPF program and the agent's callbacks for a Tracker with one blocked source.
type fixture struct {
	*Tracker
	now          time.Time
	entry        block.Entry
	blocked      bool
	days         int
	blocks       int
	flood        bool
	probeAllowed bool // a probe connection is currently allowed
	probeUsed    bool
	probeCount   int
	liftCount    int
	closeCount   int
	leaseExpiry  time.Time
}

func newFixture() *fixture {
	g := &fixture{now: t0, blocked: true, days: 9, blocks: 1}
	g.entry = block.Entry{Prefix: knownSender, Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX}
	g.Tracker = New(Options{
		Kernel: g, Log: slog.New(slog.DiscardHandler),
		LookupBlock: func(netip.Prefix, time.Time) (*block.Entry, bool) { return &g.entry, g.blocked },
		Standing: func(netip.Addr, time.Time) history.Standing {
			return history.Standing{EarlierMailDays: g.days, SourceStatus: score.SourceStatus{PriorBlocks: g.blocks}}
		},
		CloseSessions: func(netip.Prefix) { g.closeCount++ },
	})
	return g
}

func (fx *fixture) Answering(until time.Time) error { fx.leaseExpiry = until; return nil }
func (fx *fixture) AllowProbe(netip.Addr, time.Duration) error {
	fx.probeAllowed, fx.probeUsed = true, false
	fx.probeCount++
	return nil
}
func (fx *fixture) ProbeUsed(netip.Addr) (bool, error)     { return fx.probeUsed, nil }
func (fx *fixture) Ignore(netip.Addr, time.Duration) error { fx.probeAllowed = false; return nil }

func (fx *fixture) advance(d time.Duration) {
	for end := fx.now.Add(d); fx.now.Before(end); fx.now = fx.now.Add(time.Second) {
		fx.UpdateProbes(fx.now, fx.flood)
	}
}

func (fx *fixture) emitProbeEvent(st maillog.Kind) {
	fx.probeUsed = true
	fx.observe(&maillog.Event{Kind: st, Source: knownSender.Addr(), Time: fx.now, Count: 1}, st == maillog.UnknownRecipient, fx.now)
}

// A known sender gets its first probe after 15 minutes. An offence ends that probe, and accepted mail in the next one,
// 15 minutes later, lifts the block.
func TestAcceptedMailOnProbeConnectionLiftsBlock(t *testing.T) {
	g := newFixture()
	g.Enroll(&g.entry, g.now)
	g.advance(14 * time.Minute)
	if g.probeAllowed {
		t.Error("a probe was allowed before the pause ended")
	}
	g.advance(2 * time.Minute)
	if !g.probeAllowed || g.leaseExpiry.Before(g.now) {
		t.Fatal("no probe was allowed after 16 minutes")
	}
	g.emitProbeEvent(maillog.UnknownRecipient)
	if g.probeAllowed || g.closeCount != 1 || g.liftCount > 0 {
		t.Error("an offence did not end the probe")
	}
	g.emitProbeEvent(maillog.Delivered) // a late event from the closed connection
	if g.liftCount > 0 {
		t.Error("mail after the offence lifted the block")
	}
	if w := g.Explain(knownSender, g.now); !strings.Contains(w, "on 9 earlier days, so it gets a trial connection every 15 minutes") || !strings.Contains(w, "1 trial failed") {
		t.Error(w)
	}
	g.advance(16 * time.Minute)
	g.emitProbeEvent(maillog.Delivered)
	if g.liftCount != 1 || g.probeAllowed || g.Explain(knownSender, g.now) != "" {
		t.Error("accepted mail did not lift the block")
	}
	g.advance(time.Hour)
	if g.probeCount != 2 {
		t.Errorf("%d probes, want 2", g.probeCount)
	}
}

// After an empty probe, a sender waits one minute. From its fourth block on it waits for the full pause, which doubles
// with each block.
func TestPauseAfterProbeWithoutMailGrowsWithBlockCount(t *testing.T) {
	for _, c := range []struct {
		blocks int
		day    int // expected probes per day if all are empty
	}{{1, 1100}, {3, 1100}, {4, 47}, {6, 11}} {
		g := newFixture()
		g.blocks = c.blocks
		g.Enroll(&g.entry, g.now)
		for end := g.now.Add(24 * time.Hour); g.now.Before(end); {
			if g.advance(time.Second); g.probeAllowed {
				g.emitProbeEvent(maillog.Disconnect)
			}
		}
		if g.probeCount < c.day*9/10 || g.probeCount > c.day*11/10 {
			t.Errorf("after %d blocks: %d probes per day, want about %d", c.blocks, g.probeCount, c.day)
		}
	}
}

func TestIneligibleSourcesGetNoProbe(t *testing.T) {
	for what, change := range map[string]func(*fixture){
		"unknown client":    func(g *fixture) { g.days = 1 },
		"manual block":      func(g *fixture) { g.entry.Cause = block.Manual },
		"spamtrap hit":      func(g *fixture) { g.entry.Cause = block.Trap },
		"blocked by a feed": func(g *fixture) { g.entry.Cause = block.Feed },
		"listed on a DNSBL": func(g *fixture) { g.entry.List = 3 },
		"brute force":       func(g *fixture) { g.entry.Scope = block.ScopeAll },
		"a network":         func(g *fixture) { g.entry.Prefix = netip.MustParsePrefix("198.51.100.0/24") },
		"in a flood":        func(g *fixture) { g.flood = true },
		"no longer blocked": func(g *fixture) { g.blocked = false },
	} {
		g := newFixture()
		change(g)
		g.Enroll(&g.entry, g.now)
		if g.advance(time.Hour); g.probeCount > 0 {
			t.Errorf("%s: %d probes, want none", what, g.probeCount)
		}
	}
	g := newFixture()
	g.Enroll(&g.entry, g.now)
	g.advance(16 * time.Minute)
	if g.flood = true; !g.probeAllowed {
		t.Fatal("no probe was allowed")
	}
	if g.advance(time.Second); g.probeAllowed {
		t.Error("the probe is still allowed during a flood")
	}
	g.flood = false
	if g.advance(2 * time.Second); !g.probeAllowed {
		t.Error("no probe was allowed after the flood")
	}
}

func TestProbationOfIPv6AddressIgnoresItsNeighbours(t *testing.T) {
	g := newFixture()
	g.entry.Prefix = netip.MustParsePrefix("2001:db8::25/128")
	g.Enroll(&g.entry, g.now)
	g.advance(16 * time.Minute)
	for _, c := range []struct {
		sender string
		proven int
	}{{"2001:db8::26", 0}, {"2001:db8::25", 1}} {
		g.observe(&maillog.Event{Kind: maillog.Delivered, Source: netip.MustParseAddr(c.sender), Time: g.now, Count: 1}, false, g.now)
		if g.liftCount != c.proven {
			t.Errorf("after mail from %s, %d blocks have ended, want %d", c.sender, g.liftCount, c.proven)
		}
	}
}

func (fx *fixture) observe(e *maillog.Event, isOffence bool, now time.Time) {
	if _, passed := fx.ObserveEvent(e, isOffence, now); passed {
		fx.liftCount++
		fx.blocked = false
	}
}
