package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// blockMany adds automatic blocks of n consecutive addresses that began at since.
func blockMany(t testing.TB, agent *agenttest.Agent, n int, first string, cause block.Cause, since time.Time) {
	t.Helper()
	a := netip.MustParseAddr(first)
	for range n {
		e := block.Entry{
			Prefix: netip.PrefixFrom(a, a.BitLen()),
			Kind:   block.Block,
			Cause:  cause,
			Scope:  block.ScopeMX,
			Since:  since,
			Until:  time.Now().Add(time.Hour),
		}
		applyEntry(t, agent, e)
		a = a.Next()
	}
}

// These constants name the countOnly argument of UnblockAll.
const onlyCount, unblock = true, false

// wantUnblockAll calls UnblockAll, and checks the number of blocks that it reports.
func wantUnblockAll(t *testing.T, agent *agenttest.Agent, query block.Query, countOnly bool, want int) {
	t.Helper()
	got, err := agent.Server.UnblockAll("root", query, time.Hour, "list error", countOnly)
	if got != want || err != nil {
		t.Fatalf("UnblockAll(%+v, countOnly = %t) = %d, %v, want %d, nil", query, countOnly, got, err, want)
	}
}

// A DNSBL has listed every address for an hour. Only the blocks that it caused in that time are removed.
func TestUnblockAllMatchesCauseAndTime(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	const recentlyListed, listedEarlier, attackers = 30, 20, 10
	blockMany(t, agent, recentlyListed, "198.18.0.0", block.DNSBL, now.Add(-time.Minute))
	blockMany(t, agent, listedEarlier, "198.18.1.0", block.DNSBL, now.Add(-2*time.Hour))
	blockMany(t, agent, attackers, "198.18.2.0", block.Dictionary, now.Add(-time.Minute))
	recentListings := block.Query{Cause: block.DNSBL, Since: now.Add(-time.Hour)}

	wantUnblockAll(t, agent, recentListings, onlyCount, recentlyListed)
	wantDropped(t, "after counting", agent, "198.18.0.7")

	wantUnblockAll(t, agent, recentListings, unblock, recentlyListed)
	wantPassed(t, "after unblocking", agent, "198.18.0.7")
	wantDropped(t, "after unblocking", agent, "198.18.1.7", "198.18.2.7")

	// Nothing is left that matches, and an empty query selects the rest.
	wantUnblockAll(t, agent, recentListings, unblock, 0)
	wantUnblockAll(t, agent, block.Query{}, unblock, listedEarlier+attackers)
	wantEqual(t, "number of blocks", agent.Table.Count(now).Blocks, 0)

	if _, err := agent.Server.Allow("root", netip.MustParsePrefix("198.18.9.0/24"), 0, permanent, ""); err != nil {
		t.Errorf("cannot add an allowlist entry afterwards: %v", err)
	}
}
