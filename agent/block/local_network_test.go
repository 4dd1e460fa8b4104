package block

import (
	"testing"
	"time"
)

// ownAddrs are the addresses of this host. Its local networks are the /64 and the /24 around them.
var ownAddrs = []Never{
	{Prefix: mustPrefix("2001:db8:1::5"), Rule: "own address", Own: true},
	{Prefix: mustPrefix("198.18.1.5"), Rule: "own address", Own: true},
}

// TestPeerCannotBlockLocalNetwork checks both orders in which the peer's block and the local address can become known.
// Peer blocks of single hosts in the local network, and this node's own blocks, still apply.
func TestPeerCannotBlockLocalNetwork(t *testing.T) {
	t.Run("addresses first", func(t *testing.T) {
		sink := newFakeSink()
		tab := New(Options{Origin: "mx1", Sink: sink, Epoch: 7})

		mustSetNever(t, tab, t0, ownAddrs...)
		mergePeerBlocks(t, tab)

		checkLocalNetworkIsExempt(t, tab, sink)
	})

	t.Run("blocks first", func(t *testing.T) {
		sink := newFakeSink()
		tab := New(Options{Origin: "mx1", Sink: sink, Epoch: 7})

		mergePeerBlocks(t, tab)
		wantClosed(t, tab, sink, "2001:db8:1::9", ScopeMX)
		mustSetNever(t, tab, t0, ownAddrs...)

		checkLocalNetworkIsExempt(t, tab, sink)
	})
}

// mergePeerBlocks merges blocks by mx2 of both local networks, another network, and one local host.
func mergePeerBlocks(t *testing.T, tab *Table) {
	peer := New(Options{Origin: "mx2", Epoch: 8})
	for _, p := range []string{"2001:db8:1::/64", "198.18.1.0/24", "2001:db8:2::/64", "198.18.1.77/32"} {
		block := mustApply(t, peer, autoBlock(p, Dictionary, time.Hour, t0), t0).Entry
		mustMerge(t, tab, block, t0)
	}
}

// wantClosed checks the ports that both the table and the kernel close to an address.
func wantClosed(t *testing.T, tab *Table, sink *fakeSink, addr string, want Scope) {
	t.Helper()
	wantDecidedScope(t, tab, addr, t0, want)
	wantKernelScope(t, sink, addr, t0, want)
}

func checkLocalNetworkIsExempt(t *testing.T, tab *Table, sink *fakeSink) {
	wantClosed(t, tab, sink, "2001:db8:1::9", ScopeNone)
	wantClosed(t, tab, sink, "198.18.1.9", ScopeNone)
	wantClosed(t, tab, sink, "2001:db8:2::9", ScopeMX)
	wantClosed(t, tab, sink, "198.18.1.77", ScopeMX)

	// The decision explains the exemption.
	d := tab.Decide(mustPrefix("2001:db8:1::9"), t0)
	wantRule := &Never{Prefix: mustPrefix("2001:db8:1::/64"), Rule: ruleLocalNetwork, Sender: true}
	wantEqual(t, "Decision.Never", d.Never, wantRule)
	wantEqual(t, "node of the ignored block", decidingEntry(t, d).Origin, "mx2")

	// This node can block a host in its own network.
	mustApply(t, tab, autoBlock("2001:db8:1::9", Dictionary, time.Hour, t0), t0)
	wantClosed(t, tab, sink, "2001:db8:1::9", ScopeMX)
	wantClosed(t, tab, sink, "2001:db8:1::10", ScopeNone)

	// The peer's block applies once this host has left the network.
	mustSetNever(t, tab, t0)
	wantClosed(t, tab, sink, "2001:db8:1::10", ScopeMX)
}
