package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/offline"
)

// An unblock was queued a minute ago, while the agent was unreachable. It is applied only after a new manual block.
func TestOfflineCommandDoesNotUndoLaterBlock(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	p := netip.MustParsePrefix("198.18.0.1/32")
	if _, err := agent.Server.Block("root", p, time.Hour, temporary, ""); err != nil {
		t.Fatal(err)
	}

	old := offline.Order{
		Time:     time.Now().Add(-time.Minute),
		Who:      "ann",
		Do:       offline.Unblock,
		Prefixes: []netip.Prefix{p},
		Until:    time.Now(),
	}
	if err := agent.OfflineCommands.Apply(old); err != nil {
		t.Fatal(err)
	}

	if got := agent.Table.Decide(p, time.Now()); got.Rule != block.RuleManualBlock {
		t.Errorf("after an earlier offline unblock, the decision is %+v, want the manual block", got)
	}
}
