package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/offline"
)

func TestOfflineOrderDoesNotUndoLaterBlock(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	p := netip.MustParsePrefix("198.18.0.1/32")
	if _, err := agent.Server.Block("root", p, time.Hour, false, ""); err != nil {
		t.Fatal(err)
	}
	old := offline.Order{Time: time.Now().Add(-time.Minute), Who: "ann", Do: offline.Unblock, Prefixes: []netip.Prefix{p}, Until: time.Now()}
	if err := agent.Orders.Follow(old); err != nil {
		t.Fatal(err)
	}
	if got := agent.Table.Decide(p, time.Now()); got.Rule != block.RuleManualBlock {
		t.Errorf("an order from before the block undid it: %+v", got)
	}
}
