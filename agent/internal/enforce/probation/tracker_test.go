package probation

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var (
	partner = netip.MustParsePrefix("198.51.100.7/32")
	t0      = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
)

// gate is a kernel and an agent in which one source is blocked.
type gate struct {
	*Tracker
	now      time.Time
	entry    block.Entry
	blocked  bool
	days     int
	blocks   int
	flood    bool
	open     bool // it has a chance
	taken    bool
	chances  int
	proven   int
	ended    int
	answered time.Time
}

func newGate() *gate {
	g := &gate{now: t0, blocked: true, days: 9, blocks: 1}
	g.entry = block.Entry{Prefix: partner, Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX}
	g.Tracker = New(Options{
		Kernel: g, Log: slog.New(slog.DiscardHandler), Flooded: func() bool { return g.flood },
		Blocked: func(netip.Prefix, time.Time) (*block.Entry, bool) { return &g.entry, g.blocked },
		Days:    func(netip.Addr, time.Time) int { return g.days },
		Blocks:  func(netip.Addr, time.Time) int { return g.blocks },
		Prove:   func(netip.Prefix, time.Time) { g.proven++; g.blocked = false },
		End:     func(netip.Prefix) { g.ended++ },
	})
	return g
}

func (g *gate) Answering(until time.Time) error { g.answered = until; return nil }
func (g *gate) Chance(netip.Addr, time.Duration) error {
	g.open, g.taken = true, false
	g.chances++
	return nil
}
func (g *gate) Taken(netip.Addr) (bool, error)         { return g.taken, nil }
func (g *gate) Ignore(netip.Addr, time.Duration) error { g.open = false; return nil }

func (g *gate) wait(d time.Duration) {
	for end := g.now.Add(d); g.now.Before(end); g.now = g.now.Add(time.Second) {
		g.Step(g.now)
	}
}

func (g *gate) see(k maillog.Kind) {
	g.taken = true
	g.Event(&maillog.Event{Kind: k, Source: partner.Addr(), Time: g.now, Count: 1}, k == maillog.UnknownRecipient, g.now)
}

// TestProves: a partner has his first chance after 15 minutes. An offence ends it, and 15 minutes later good mail ends the block.
func TestProves(t *testing.T) {
	g := newGate()
	g.Consider(&g.entry, g.now)
	g.wait(14 * time.Minute)
	if g.open {
		t.Error("a chance at once")
	}
	g.wait(2 * time.Minute)
	if !g.open || g.answered.Before(g.now) {
		t.Fatal("no chance after 16 minutes")
	}
	g.see(maillog.UnknownRecipient)
	if g.open || g.ended != 1 || g.proven > 0 {
		t.Error("an offence does not end the chance")
	}
	g.see(maillog.Delivered) // the rest of a connection that is over
	if g.proven > 0 {
		t.Error("mail after the offence ends the block")
	}
	if w := g.Words(partner, g.now); !strings.Contains(w, "on 9 days before, so one connection each 15 minutes may prove") || !strings.Contains(w, "1 came") {
		t.Error(w)
	}
	g.wait(16 * time.Minute)
	g.see(maillog.Delivered)
	if g.proven != 1 || g.open || g.Words(partner, g.now) != "" {
		t.Error("good mail does not end the block")
	}
	g.wait(time.Hour)
	if g.chances != 2 {
		t.Errorf("%d chances", g.chances)
	}
}

// TestEmpty: a connection without anything costs an honest sender a minute, and one who was blocked four times the whole pause, which doubles.
func TestEmpty(t *testing.T) {
	for _, c := range []struct {
		blocks int
		day    int // chances, if each is empty
	}{{1, 1100}, {3, 1100}, {4, 47}, {6, 11}} {
		g := newGate()
		g.blocks = c.blocks
		g.Consider(&g.entry, g.now)
		for end := g.now.Add(24 * time.Hour); g.now.Before(end); {
			if g.wait(time.Second); g.open {
				g.see(maillog.Disconnect)
			}
		}
		if g.chances < c.day*9/10 || g.chances > c.day*11/10 {
			t.Errorf("after %d blocks %d chances a day, want about %d", c.blocks, g.chances, c.day)
		}
	}
}

// TestNever: who has no chance.
func TestNever(t *testing.T) {
	for what, change := range map[string]func(*gate){
		"a stranger":          func(g *gate) { g.days = 1 },
		"blocked by a person": func(g *gate) { g.entry.Cause = block.Manual },
		"wrote to a trap":     func(g *gate) { g.entry.Cause = block.Trap },
		"of a feed":           func(g *gate) { g.entry.Cause = block.Feed },
		"by a DNS list":       func(g *gate) { g.entry.List = 3 },
		"guesses passwords":   func(g *gate) { g.entry.Scope = block.ScopeAll },
		"a network":           func(g *gate) { g.entry.Prefix = netip.MustParsePrefix("198.51.100.0/24") },
		"in a flood":          func(g *gate) { g.flood = true },
		"no longer blocked":   func(g *gate) { g.blocked = false },
	} {
		g := newGate()
		change(g)
		g.Consider(&g.entry, g.now)
		if g.wait(time.Hour); g.chances > 0 {
			t.Errorf("%s: %d chances", what, g.chances)
		}
	}
	g := newGate()
	g.Consider(&g.entry, g.now)
	g.wait(16 * time.Minute)
	if g.flood = true; !g.open {
		t.Fatal("no chance")
	}
	if g.wait(time.Second); g.open {
		t.Error("a chance stays open in a flood")
	}
	g.flood = false
	if g.wait(2 * time.Second); !g.open {
		t.Error("no chance after the flood")
	}
}

func TestSingleIPv6AddressOnProbation(t *testing.T) {
	g := newGate()
	g.entry.Prefix = netip.MustParsePrefix("2001:db8::25/128")
	g.Consider(&g.entry, g.now)
	g.wait(16 * time.Minute)
	for _, c := range []struct {
		sender string
		proven int
	}{{"2001:db8::26", 0}, {"2001:db8::25", 1}} {
		g.Event(&maillog.Event{Kind: maillog.Delivered, Source: netip.MustParseAddr(c.sender), Time: g.now, Count: 1}, false, g.now)
		if g.proven != c.proven {
			t.Errorf("after mail from %s, %d blocks have ended, want %d", c.sender, g.proven, c.proven)
		}
	}
}
