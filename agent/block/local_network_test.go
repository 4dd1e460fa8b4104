package block

import (
	"testing"
	"time"
)

// TestPeerCannotBlockLocalNetwork checks both orders in which the peer's block and the local address can become known.
// Peer blocks of single hosts in the local network, and this node's own blocks, still apply.
func TestPeerCannotBlockLocalNetwork(t *testing.T) {
	ownAddrs := []Never{
		{Prefix: mustPrefix("2001:db8:1::5"), Rule: "own address", Own: true},
		{Prefix: mustPrefix("198.18.1.5"), Rule: "own address", Own: true},
	}

	for name, blocksFirst := range map[string]bool{"addresses first": false, "blocks first": true} {
		t.Run(name, func(t *testing.T) {
			sink := newFakeSink()
			tab := New(Options{Origin: "mx1", Sink: sink, Epoch: 7})
			peer := New(Options{Origin: "mx2", Epoch: 8})
			wantClosed := func(addr string, want Scope) {
				t.Helper()
				wantDecidedScope(t, tab, addr, t0, want)
				wantScope(t, sink, addr, t0, want)
			}

			if !blocksFirst {
				mustSetNever(t, tab, t0, ownAddrs...)
			}
			for _, p := range []string{"2001:db8:1::/64", "2001:db8:2::/64", "198.18.1.0/24", "198.18.1.77/32"} {
				block := mustApply(t, peer, autoBlock(p, Dictionary, time.Hour, t0), t0).Entry
				mustMerge(t, tab, block, t0)
			}
			if blocksFirst {
				wantClosed("2001:db8:1::9", ScopeMX)
				mustSetNever(t, tab, t0, ownAddrs...)
			}

			wantClosed("2001:db8:1::9", ScopeNone)
			wantClosed("2001:db8:2::9", ScopeMX)
			wantClosed("198.18.1.9", ScopeNone)
			wantClosed("198.18.1.77", ScopeMX)

			// The decision explains the exemption.
			d := tab.Decide(mustPrefix("2001:db8:1::9"), t0)
			wantRule := &Never{Prefix: mustPrefix("2001:db8:1::/64"), Rule: ruleLocalNetwork, Sender: true}
			wantEqual(t, "Decision.Never", d.Never, wantRule)
			wantEqual(t, "node of the ignored block", decidingEntry(t, d).Origin, "mx2")

			// This node can block a host in its own network.
			mustApply(t, tab, autoBlock("2001:db8:1::9", Dictionary, time.Hour, t0), t0)
			wantClosed("2001:db8:1::9", ScopeMX)
			wantClosed("2001:db8:1::10", ScopeNone)

			// The peer's block applies once this host has left the network.
			mustSetNever(t, tab, t0)
			wantClosed("2001:db8:1::10", ScopeMX)
		})
	}
}
