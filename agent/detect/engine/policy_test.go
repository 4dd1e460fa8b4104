package engine

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

var addr, prefix = netip.MustParseAddr, netip.MustParsePrefix

// A fixture drives an Engine, and is also its DNS-based allowlist and its DNSBL cache.
type fixture struct {
	*Engine
	t     *testing.T
	now   time.Time
	saved map[string][]byte // the state file

	nameState   resolve.State // result of the lookups in answerLookups
	isDNSBroken bool
	needsPTR    bool
	allowRule   string  // if set, this entry covers every client
	listPoints  float64 // points of every client on the DNSBLs

	names      int // number of the last name from newName
	sourcePort int // port of the last connection
}

func (f *fixture) Covers(netip.Addr) (string, bool) { return f.allowRule, f.allowRule != "" }
func (f *fixture) NeedsReverseDNS() bool            { return f.needsPTR }
func (f *fixture) CachedListing(netip.Addr) (dnslist.Finding, bool) {
	return dnslist.Finding{TotalPoints: f.listPoints}, f.listPoints != 0
}

func newFixture(t *testing.T) *fixture { return newNamedFixture(t, "mx1") }

func newNamedFixture(t *testing.T, node string) *fixture {
	f := &fixture{t: t, now: time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC), saved: map[string][]byte{}}
	f.nameState = resolve.StateNone
	cfg := config.Default()
	table := block.New(block.Options{Origin: node, Epoch: 1})

	f.Engine = New(Options{
		Scoring:     cfg.Scoring,
		GivesTrials: cfg.GivesTrials(),
		Node:        node,
		Table:       table,
		History:     history.New(Scoring(cfg.Scoring, table, 0)),
		Logins:      accounts.New(cfg.Privacy.Retention),
		Trials:      trials.New(1),
		Allowlist:   f,
		Listings:    f,
	})
	return f
}

// step passes one input to the engine at the current time.
func (f *fixture) step(in Input) (out Effects) {
	f.Step(&Clock{Now: f.now}, in, &out)
	return out
}

// nthName returns the hash of a recipient or login name.
func nthName(n int) uint64 {
	const scatter = 0x9e3779b97f4a7c15 // spreads consecutive numbers over all 64 bits
	return uint64(n) * scatter
}

// newName returns a name that has not been used before.
func (f *fixture) newName() uint64 {
	f.names++
	return nthName(f.names)
}

// applyEntry adds an entry to the block table, without telling the engine.
func (f *fixture) applyEntry(entry block.Entry) {
	f.t.Helper()
	_, err := f.opts.Table.Apply(entry, f.now)
	f.must(err)
}

// attack runs a dictionary attack until it leads to a verdict, and returns the effects of the last event.
func (f *fixture) attack(client string) Effects {
	f.t.Helper()
	for range 100 {
		out := f.step(Event{&maillog.Event{
			Kind:   maillog.UnknownRecipient,
			Source: addr(client),
			Time:   f.now,
			Count:  1,
			User:   f.newName(),
		}})
		if len(out.Decisions)+len(out.PTRQueries) > 0 || out.AwaitsPeers {
			return out
		}
	}

	f.t.Fatalf("100 unknown recipients from %s led to no verdict", client)
	return Effects{}
}

func (f *fixture) wantBlocked(client string) {
	f.t.Helper()
	f.wantBlockedIf(client, true)
}

func (f *fixture) wantNotBlocked(client string) {
	f.t.Helper()
	f.wantBlockedIf(client, false)
}

func (f *fixture) wantBlockedIf(client string, want bool) {
	f.t.Helper()
	if got := f.isBlocked(client); got != want {
		f.t.Errorf("%s is blocked: %t, want %t", client, got, want)
	}
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func TestAttackThatPassesAllGatesIsBlocked(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)

	decision := f.attack(client).Decisions[0]

	if decision.Gate != nil {
		t.Errorf("the attack ends at gate %v with reason %q, want no gate", decision.Gate, decision.Reason)
	}
	f.wantBlocked(client)
	if got := f.standing(addr(client)).PriorBlocks; got != 1 {
		t.Errorf("%d blocks are on record, want 1", got)
	}
}

// A gate is a check that a verdict must pass to become a block. Each case sets up the exemption of one gate.
func TestEachGateCanExemptClient(t *testing.T) {
	const client = "198.51.100.7"
	for _, tt := range []struct {
		gate    *Gate
		reason  string
		prepare func(f *fixture)
	}{
		{GateLists, "DNSWL", func(f *fixture) { f.listPoints = -50 }},
		{GateOthers, "MX host", func(f *fixture) { f.step(OwnAddrs{MX: []netip.Addr{addr(client)}}) }},
		{GateNames, "domain:example.net", func(f *fixture) { f.allowRule = "domain:example.net" }},
		{GateNever, "mynetworks", func(f *fixture) {
			f.must(f.opts.Table.SetNever([]block.Never{{Prefix: prefix("198.51.100.0/24"), Rule: "mynetworks"}}, f.now))
		}},
		{GateNever, "allowlist entry", func(f *fixture) { exemptions["allow add"](f, prefix("198.51.100.0/24")) }},
		{GateUnblocked, "until", func(f *fixture) {
			f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Until: f.now.Add(time.Hour)})
		}},
	} {
		f := newFixture(t)
		tt.prepare(f)

		d := f.attack(client).Decisions[0]
		if d.Gate != tt.gate || !strings.Contains(d.Reason, tt.reason) {
			t.Errorf("the attack ends at gate %v with reason %q, want %v with %q", d.Gate, d.Reason, tt.gate, tt.reason)
		}
		f.wantNotBlocked(client)

		standing := f.standing(addr(client))
		if standing.PriorBlocks != 0 {
			t.Errorf("gate %v: %d blocks are on record, want none", tt.gate, standing.PriorBlocks)
		}
		if tt.gate == GateUnblocked && standing.Evidence.Score > 0 {
			t.Errorf("the score in the grace period is %v, want 0, or it would cause a block later",
				standing.Evidence.Score)
		}
	}
}

// A verdict becomes a block only if neither the peers' accepted mail nor the client's host name exempts it.
func TestVerdictWaitsForPeersAndThenForPTR(t *testing.T) {
	const client = "2001:db8:2::bad"
	for _, tt := range []struct {
		acceptedByPeers float64
		rule            string // allowlist entry that the PTR lookup matches
		blocked         bool
	}{
		{acceptedByPeers: 0, blocked: true},
		{acceptedByPeers: 10, blocked: false},
		{rule: "domain:example.net", blocked: false},
	} {
		f := newFixture(t)
		f.needsPTR = true
		f.step(PeersAlive(true))

		// The verdict waits for the peers.
		f.attack(client)
		if due, next := f.DueVerdicts(f.now); len(due) > 0 || next != replyTimeout {
			t.Fatalf("DueVerdicts = %v, %v; want a wait of %v", due, next, replyTimeout)
		}
		f.now = f.now.Add(replyTimeout)
		if due, _ := f.DueVerdicts(f.now); !slices.Equal(due, []netip.Addr{addr(client)}) {
			t.Fatalf("DueVerdicts after the wait = %v, want %s", due, client)
		}

		// Their scores lead to no block before the PTR lookup has ended.
		out := f.step(PeerScore{Client: addr(client), SharedScore: score.SharedScore{Accepted: tt.acceptedByPeers}})
		f.wantNotBlocked(client)

		f.allowRule = tt.rule
		for _, q := range out.PTRQueries {
			f.step(PTRResult{PTRQuery: q})
		}
		f.wantBlockedIf(client, tt.blocked)
	}
}

// An IPv6 attacker is normally blocked with its /64, but not if this host has an address there.
func TestBlockInOwnNetworkIsNarrowed(t *testing.T) {
	f := newFixture(t)
	f.step(OwnAddrs{Host: []netip.Addr{addr("2001:db8:1::1")}})

	f.attack("2001:db8:1::bad")
	f.wantBlocked("2001:db8:1::bad")
	f.wantNotBlocked("2001:db8:1::2")

	f.attack("2001:db8:2::bad")
	f.wantBlocked("2001:db8:2::2")
}

// The block table rejects a prefix as wide as a /8.
func TestInvalidBlockIsReported(t *testing.T) {
	f := newFixture(t)
	p := prefix("198.0.0.0/8")
	v := score.Verdict{Prefix: p, Source: p, Cause: block.Trap, Scope: block.ScopeMX, Until: f.now.Add(time.Hour)}

	out := f.step(SavedVerdicts{{Verdict: &v, Client: addr("198.51.100.7")}})
	if d := out.Decisions[0]; d.Gate != GateTable {
		t.Errorf("a verdict on %s ended at gate %v, want %v", p, d.Gate, GateTable)
	}
}

// In these cases a block covers only the offending address, until four addresses of a /64 are blocked.
func TestSharedIPv6NetworkIsBlockedAtFourthAddress(t *testing.T) {
	for name, offend := range map[string]func(*fixture, netip.Addr) Effects{
		"known to a peer": func(f *fixture, a netip.Addr) Effects {
			f.opts.History.Senders.MergeFromPeer([]netip.Addr{a}, f.now)
			return f.attack(a.String())
		},
		"DNSBL listing": func(f *fixture, a netip.Addr) Effects {
			f.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber("bl.example")}, f.now)
			return f.step(RejectedClient{Source: a, List: "bl.example"})
		},
		"listed SYN": func(f *fixture, a netip.Addr) Effects {
			return f.step(ListedSYN{Client: a, TTL: time.Minute})
		},
		"several blocks of each address": func(f *fixture, a netip.Addr) Effects {
			effects := f.step(ListedSYN{Client: a, TTL: time.Minute})
			f.addBlock(block.Entry{Prefix: singleAddress(a), Cause: block.Dictionary})
			return effects
		},
	} {
		f := newFixture(t)
		a := addr("2001:db8:2::")

		for _, bits := range []int{128, 128, 128, 64} {
			a = a.Next()
			got := offend(f, a).Decisions[0].Result.Entry.Prefix
			if got.Bits() != bits {
				t.Errorf("%s: %s caused a block of %v, want a /%d", name, a, got, bits)
			}
		}
	}
}

// A DNSBL rejection or a stalled session does not block a client that has delivered mail or logged in.
func TestWeakEvidenceBlocksOnlyUnknownClients(t *testing.T) {
	a := addr("198.51.100.7")
	isBlockedAfter := map[maillog.Kind]bool{maillog.Connect: true, maillog.Delivered: false, maillog.AuthSuccess: false}

	for _, in := range []Input{RejectedClient{Source: a, List: "bl.example"}, Stall{Source: a}} {
		for kind, want := range isBlockedAfter {
			f := newFixture(t)
			f.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber("bl.example")}, f.now)
			f.step(Event{&maillog.Event{Kind: kind, Source: a, Time: f.now, Count: 1}})

			for range 5 {
				f.step(in)
			}
			if got := f.isBlocked(a.String()); got != want {
				t.Errorf("%T after an event %v: blocked %t, want %t", in, kind, got, want)
			}
		}
	}
}

func TestOrdinaryEventDoesNotAllocate(t *testing.T) {
	f := newFixture(t)
	e := maillog.Event{Kind: maillog.Delivered, Source: addr("198.51.100.7"), Time: f.now, Count: 1}
	at := Clock{Now: f.now}
	out := Effects{}

	allocs := testing.AllocsPerRun(100, func() { f.Step(&at, Event{&e}, &out) })
	if allocs > 0 {
		t.Errorf("a step makes %v allocations, want 0", allocs)
	}
}

func TestBuiltInExemptionNeedsNoPTRLookup(t *testing.T) {
	f := newFixture(t)
	f.needsPTR = true
	f.must(f.opts.Table.SetNever([]block.Never{{Prefix: prefix("198.51.100.0/24"), Rule: "mynetworks"}}, f.now))

	out := f.attack("198.51.100.7")
	if len(out.PTRQueries) > 0 {
		t.Errorf("the attack leads to the PTR queries %v, want none", out.PTRQueries)
	}
	if len(out.Decisions) != 1 || out.Decisions[0].Gate != GateNever {
		t.Errorf("the attack leads to the decisions %+v, want one exemption at gate %v", out.Decisions, GateNever)
	}
}
