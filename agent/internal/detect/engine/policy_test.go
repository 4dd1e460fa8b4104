package engine

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var addr, prefix = netip.MustParseAddr, netip.MustParsePrefix

// A fixture drives an Engine, and is also its DNS-based allowlist and its DNSBL cache.
type fixture struct {
	*Engine
	t          *testing.T
	now        time.Time
	needsPTR   bool
	allowRule  string // if set, this entry covers every client
	listPoints float64
	recipients uint64
	sourcePort int
}

func (x *fixture) Covers(netip.Addr) (string, bool) { return x.allowRule, x.allowRule != "" }
func (x *fixture) NeedsReverseDNS() bool            { return x.needsPTR }
func (x *fixture) CachedListing(netip.Addr) (dnslist.Finding, bool) {
	return dnslist.Finding{TotalPoints: x.listPoints}, x.listPoints != 0
}

func newFixture(t *testing.T) *fixture {
	x := &fixture{t: t, now: time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)}
	cfg := config.Default()
	table := block.New(block.Options{Origin: "mx1"})
	x.Engine = New(Options{
		Scoring:     cfg.Scoring,
		GivesTrials: cfg.GivesTrials(),
		Node:        "mx1",
		Table:       table,
		History:     history.New(Scoring(cfg.Scoring, table, 0)),
		Logins:      accounts.New(cfg.Privacy.Retention),
		Trials:      trials.New(1),
		Allowlist:   x,
		Listings:    x,
	})
	return x
}

func (x *fixture) step(in Input) (out Effects) {
	x.Step(&Clock{Now: x.now}, in, &out)
	return out
}

// attack runs a dictionary attack until it leads to a verdict, and returns the effects of the last event.
func (x *fixture) attack(client string) Effects {
	x.t.Helper()
	for range 100 {
		x.recipients += 0x9e3779b97f4a7c15
		out := x.step(Event{&maillog.Event{
			Kind:   maillog.UnknownRecipient,
			Source: addr(client),
			Time:   x.now,
			Count:  1,
			User:   x.recipients,
		}})
		if len(out.Decisions)+len(out.PTRQueries) > 0 || out.AwaitsPeers {
			return out
		}
	}
	x.t.Fatalf("100 unknown recipients from %s led to no verdict", client)
	return Effects{}
}

func (x *fixture) wantBlocked(client string, want bool) {
	x.t.Helper()
	if got := x.opts.Table.Decide(singleAddress(addr(client)), x.now).Drop; got != want {
		x.t.Errorf("%s is blocked: %t, want %t", client, got, want)
	}
}

func (x *fixture) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func TestEachGateCanExemptClient(t *testing.T) {
	const client = "198.51.100.7"
	for _, c := range []struct {
		gate    *Gate
		reason  string
		prepare func(x *fixture)
	}{
		{nil, "", func(*fixture) {}},
		{GateLists, "DNSWL", func(x *fixture) { x.listPoints = -50 }},
		{GateOthers, "MX host", func(x *fixture) { x.step(OwnAddrs{MX: []netip.Addr{addr(client)}}) }},
		{GateNames, "domain:example.net", func(x *fixture) { x.allowRule = "domain:example.net" }},
		{GateNever, "mynetworks", func(x *fixture) {
			x.must(x.opts.Table.SetNever([]block.Never{{Prefix: prefix("198.51.100.0/24"), Rule: "mynetworks"}}, x.now))
		}},
		{GateNever, "allowlist entry", func(x *fixture) { exemptions["allow add"](x, prefix("198.51.100.0/24")) }},
		{GateUnblocked, "until", func(x *fixture) {
			_, err := x.opts.Table.Apply(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Until: x.now.Add(time.Hour)}, x.now)
			x.must(err)
		}},
	} {
		x := newFixture(t)
		c.prepare(x)
		if d := x.attack(client).Decisions[0]; d.Gate != c.gate || !strings.Contains(d.Reason, c.reason) {
			t.Errorf("got gate %v with reason %q, want %v with %q", d.Gate, d.Reason, c.gate, c.reason)
		}
		x.wantBlocked(client, c.gate == nil)
		s := x.standing(addr(client))
		if (s.PriorBlocks == 1) != (c.gate == nil) {
			t.Errorf("gate %v: %d blocks on record, want one only after a block", c.gate, s.PriorBlocks)
		}
		if c.gate == GateUnblocked && s.Evidence.Score > 0 {
			t.Error("the score was not reset, so old evidence would cause a block after the grace period")
		}
	}
}

func TestVerdictWaitsForPeersAndThenForPTR(t *testing.T) {
	const client = "2001:db8:2::bad"
	for _, c := range []struct {
		acceptedByPeers float64
		rule            string
		blocked         bool
	}{{0, "", true}, {10, "", false}, {0, "domain:example.net", false}} {
		x := newFixture(t)
		x.needsPTR = true
		x.step(PeersAlive(true))
		x.attack(client)
		if due, next := x.DueVerdicts(x.now); len(due) > 0 || next != replyTimeout {
			t.Fatalf("DueVerdicts = %v, %v; want a wait of %v", due, next, replyTimeout)
		}
		x.now = x.now.Add(replyTimeout)
		if due, _ := x.DueVerdicts(x.now); !slices.Equal(due, []netip.Addr{addr(client)}) {
			t.Fatalf("DueVerdicts after the wait = %v, want %s", due, client)
		}
		out := x.step(PeerScore{Client: addr(client), Accepted: c.acceptedByPeers})
		x.wantBlocked(client, false)
		x.allowRule = c.rule
		for _, q := range out.PTRQueries {
			x.step(PTRResult(q))
		}
		x.wantBlocked(client, c.blocked)
	}
}

func TestBlockInOwnNetworkIsNarrowed(t *testing.T) {
	x := newFixture(t)
	x.step(OwnAddrs{Host: []netip.Addr{addr("2001:db8:1::1")}})
	x.attack("2001:db8:1::bad")
	x.wantBlocked("2001:db8:1::bad", true)
	x.wantBlocked("2001:db8:1::2", false)
	x.attack("2001:db8:2::bad")
	x.wantBlocked("2001:db8:2::2", true)
}

func TestInvalidBlockIsReported(t *testing.T) {
	x := newFixture(t)
	p := prefix("198.0.0.0/8")
	v := score.Verdict{Prefix: p, Source: p, Cause: block.Trap, Scope: block.ScopeMX, Until: x.now.Add(time.Hour)}
	if d := x.step(SavedVerdicts{{Verdict: &v, Client: addr("198.51.100.7")}}).Decisions[0]; d.Gate != GateTable {
		t.Errorf("a verdict on %s ended at gate %v, want %v", p, d.Gate, GateTable)
	}
}

func TestSharedIPv6NetworkIsBlockedAtFourthAddress(t *testing.T) {
	for name, offend := range map[string]func(*fixture, netip.Addr) Effects{
		"known to a peer": func(x *fixture, a netip.Addr) Effects {
			x.opts.History.Senders.MergeFromPeer([]netip.Addr{a}, x.now)
			return x.attack(a.String())
		},
		"DNSBL listing": func(x *fixture, a netip.Addr) Effects {
			x.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber("bl.example")}, x.now)
			return x.step(RejectedClient{Source: a, List: "bl.example"})
		},
		"listed SYN": func(x *fixture, a netip.Addr) Effects {
			return x.step(ListedSYN{Client: a, TTL: time.Minute})
		},
		"several blocks of each address": func(x *fixture, a netip.Addr) Effects {
			effects := x.step(ListedSYN{Client: a, TTL: time.Minute})
			x.apply(block.Entry{Prefix: singleAddress(a), Cause: block.Dictionary})
			return effects
		},
	} {
		x := newFixture(t)
		a := addr("2001:db8:2::")
		for _, bits := range []int{128, 128, 128, 64} {
			a = a.Next()
			if got := offend(x, a).Decisions[0].Result.Entry.Prefix; got.Bits() != bits {
				t.Errorf("%s: %s caused a block of %v, want a /%d", name, a, got, bits)
			}
		}
	}
}

func TestWeakEvidenceBlocksOnlyUnknownClients(t *testing.T) {
	a := addr("198.51.100.7")
	for _, in := range []Input{RejectedClient{Source: a, List: "bl.example"}, Stall{Source: a}} {
		for kind, want := range map[maillog.Kind]bool{maillog.Connect: true, maillog.Delivered: false, maillog.AuthSuccess: false} {
			x := newFixture(t)
			x.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber("bl.example")}, x.now)
			x.step(Event{&maillog.Event{Kind: kind, Source: a, Time: x.now, Count: 1}})
			for range 5 {
				x.step(in)
			}
			x.wantBlocked(a.String(), want)
		}
	}
}

func TestOrdinaryEventDoesNotAllocate(t *testing.T) {
	x := newFixture(t)
	e := maillog.Event{Kind: maillog.Delivered, Source: addr("198.51.100.7"), Time: x.now, Count: 1}
	at := Clock{Now: x.now}
	out := Effects{}
	if n := testing.AllocsPerRun(100, func() { x.Step(&at, Event{&e}, &out) }); n > 0 {
		t.Errorf("a step makes %v allocations, want 0", n)
	}
}

func TestBuiltInExemptionNeedsNoPTRLookup(t *testing.T) {
	x := newFixture(t)
	x.needsPTR = true
	x.must(x.opts.Table.SetNever([]block.Never{{Prefix: prefix("198.51.100.0/24"), Rule: "mynetworks"}}, x.now))
	out := x.attack("198.51.100.7")
	if len(out.PTRQueries) > 0 || len(out.Decisions) != 1 || out.Decisions[0].Gate != GateNever {
		t.Errorf("got PTR queries %v and decisions %+v, want only an exemption", out.PTRQueries, out.Decisions)
	}
}
