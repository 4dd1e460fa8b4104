package engine

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var now = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

// A fixture connects a scorer to a Policy in which the test controls two gates.
type fixture struct {
	*Policy
	t         *testing.T
	wait      bool   // makes cases wait at the reverse DNS gate
	allowRule string // if set, the names gate exempts every source by this entry
}

func newFixture(t *testing.T) *fixture {
	x := &fixture{t: t}
	table := block.New(block.Options{Origin: "mx1"})
	cfg := score.DefaultConfig()
	cfg.Blocked = table.Blocks
	score := score.New(cfg)
	home := netip.MustParseAddr("2001:db8:1::1")
	x.Policy = &Policy{Table: table, Scorer: score, Gates: Gates(
		nil,
		ProtectOwnNetwork(func(p netip.Prefix) bool { return p.Contains(home) }, func(a netip.Addr) netip.Prefix { p, _ := a.Prefix(64); return p }),
		ExemptSharedSources(score),
		func(*Case) Result { return Result{Wait: x.wait} },
		ExemptDNSAllowlisted(func(netip.Addr) (string, bool) { return x.allowRule, x.allowRule != "" }),
	)}
	return x
}

// attack runs a dictionary attack from a until the scorer returns a verdict.
func (x *fixture) attack(a string) *Case {
	x.t.Helper()
	source := netip.MustParseAddr(a)
	for i := range 100 {
		user := uint64(i+1) * 0x9e3779b97f4a7c15
		e := maillog.Event{Kind: maillog.UnknownRecipient, Source: source, Time: now, Count: 1, User: user}
		if v, ok := x.Scorer.Observe(&e, now); ok {
			return &Case{Verdict: &v, Source: source, Now: now}
		}
	}
	x.t.Fatal("no verdict")
	return nil
}

func (x *fixture) isBlocked(p string) bool { return x.Table.Decide(netip.MustParsePrefix(p), now).Drop }

// TestEachGateCanExemptSource checks that each gate can exempt a source and is named in the outcome, and that a source
// that passes all gates is blocked.
func TestEachGateCanExemptSource(t *testing.T) {
	for gate, c := range map[string]struct {
		source string
		before func(x *fixture)
		reason string
	}{
		"": {"198.51.100.7", func(*fixture) {}, ""},
		GateOthers: {"198.51.100.7", func(x *fixture) {
			x.Scorer.SetOwnMX([]netip.Addr{netip.MustParseAddr("198.51.100.7")})
		}, "MX host of a local domain"},
		GateNames: {"198.51.100.7", func(x *fixture) { x.allowRule = "domain:example.net" }, "domain:example.net"},
		GateNever: {"198.51.100.7", func(x *fixture) {
			_ = x.Table.SetNever([]block.Never{{Prefix: netip.MustParsePrefix("198.51.100.0/24"), Rule: "Postfix mynetworks"}}, now)
		}, "mynetworks"},
		GateUnblocked: {"198.51.100.7", func(x *fixture) {
			p := netip.MustParsePrefix("198.51.100.7/32")
			if _, err := x.Table.Apply(block.Entry{Prefix: p, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll, Since: now, Until: now.Add(time.Hour)}, now.Add(-time.Minute)); err != nil {
				x.t.Fatal(err)
			}
			if _, err := x.Table.Apply(block.Entry{Prefix: p, Kind: block.Clear, Until: now.Add(time.Hour)}, now.Add(-time.Second)); err != nil {
				x.t.Fatal(err)
			}
		}, "until"},
	} {
		t.Run("gate "+gate, func(t *testing.T) {
			x := newFixture(t)
			c.before(x)
			o := x.Evaluate(x.attack(c.source))
			if o.Gate != gate || o.Err != nil || !strings.Contains(o.ExemptReason, c.reason) || x.isBlocked(c.source+"/32") != (gate == "") {
				t.Errorf("%+v, dropped %v", o, x.isBlocked(c.source+"/32"))
			}
			if gate != "" && GateLabel(gate) == gate {
				t.Error("the gate has no display name")
			}
			a, _ := x.Scorer.Lookup(netip.MustParseAddr(c.source), now)
			if gate == "" && a.PriorBlocks != 1 {
				t.Error("the block was not counted, so the next one would not last longer")
			}
			if gate == GateUnblocked && a.Evidence.Score > 0 {
				t.Error("the score was not reset, so old evidence would cause a block after the grace period")
			}
		})
	}
}

// TestResumeContinuesAfterWaitingGate checks that a case that waited for a PTR lookup continues at the next gate, and
// is decided with the information available then.
func TestResumeContinuesAfterWaitingGate(t *testing.T) {
	for name, exempt := range map[string]bool{"": false, "domain:example.net": true} {
		x := newFixture(t)
		x.wait = true
		c := x.attack("198.51.100.7")
		if o := x.Evaluate(c); !o.Wait || x.isBlocked("198.51.100.7/32") {
			t.Fatalf("%+v", o)
		}
		x.allowRule = name
		if o := x.Resume(c, GateReverseDNS); o.Wait || (o.Gate == GateNames) != exempt || x.isBlocked("198.51.100.7/32") == exempt {
			t.Errorf("%q: %+v", name, o)
		}
	}
}

// TestBlockInOwnNetworkIsNarrowed checks that in this host's own /64 only the attacker's address is blocked.
func TestBlockInOwnNetworkIsNarrowed(t *testing.T) {
	x := newFixture(t)
	if o := x.Evaluate(x.attack("2001:db8:1::bad")); o.Gate != "" || o.Err != nil {
		t.Fatalf("%+v", o)
	}
	if !x.isBlocked("2001:db8:1::bad/128") || x.isBlocked("2001:db8:1::2/128") {
		t.Error("want the attacker's address blocked and its neighbour not")
	}
	if o := x.Evaluate(x.attack("2001:db8:2::bad")); o.Gate != "" || !x.isBlocked("2001:db8:2::2/128") {
		t.Errorf("want the whole /64 blocked in another network, got %+v", o)
	}
}

func TestExemptIPv6AddressCausesNoBlockOfItsNetwork(t *testing.T) {
	for _, sender := range []bool{false, true} {
		x := newFixture(t)
		rule := block.Never{Prefix: netip.MustParsePrefix("2001:db8:2::7/128"), Rule: "proxy", Sender: sender}
		if err := x.Table.SetNever([]block.Never{rule}, now); err != nil {
			t.Fatal(err)
		}
		if o := x.Evaluate(x.attack("2001:db8:2::7")); o.ExemptReason != "proxy" || x.isBlocked("2001:db8:2::8/128") {
			t.Errorf("offences of the exempt address gave %+v, want the exemption and no block", o)
		}
		if o := x.Evaluate(x.attack("2001:db8:2::8")); !x.isBlocked("2001:db8:2::8/128") {
			t.Errorf("offences of its neighbor gave %+v, want a block", o)
		}
	}
}

func TestInvalidBlockReturnsError(t *testing.T) {
	x := newFixture(t)
	c := x.attack("198.51.100.7")
	c.Verdict.Prefix = netip.MustParsePrefix("198.0.0.0/8")
	if o := x.Evaluate(c); o.Err == nil || o.Gate != "" {
		t.Errorf("%+v", o)
	}
}

func TestBlockInSharedIPv6NetworkIsNarrowedToAddress(t *testing.T) {
	for _, c := range []struct {
		name  string
		known bool
		list  uint16
		want  []int // prefix length of the block for each new address
	}{
		{"unknown source", false, 0, []int{64}},
		{"known to the cluster", true, 0, []int{128, 128, 128, 64}},
		{"DNSBL listing", false, 7, []int{128, 128, 128, 64}},
	} {
		x := newFixture(t)
		x.IsKnownSender = func(netip.Addr, time.Time) bool { return c.known }
		x.Table.SetRejectingLists([]uint16{7}, now)
		a := netip.MustParseAddr("2001:db8:2::")
		source := netip.PrefixFrom(a, 64)
		for i, bits := range c.want {
			a = a.Next()
			v := score.Verdict{Prefix: source, Source: source, Cause: block.DNSBL, Scope: block.ScopeMX, Since: now, Until: now.Add(time.Hour), List: c.list}
			if o := x.Evaluate(&Case{Verdict: &v, Source: a, Now: now}); o.Err != nil || o.Result.Entry.Prefix.Bits() != bits {
				t.Errorf("%s: address %d: blocked %v (%v), want a /%d", c.name, i+1, o.Result.Entry.Prefix, o.Err, bits)
			}
		}
	}
}
