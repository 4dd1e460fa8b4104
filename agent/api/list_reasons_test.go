package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// listScoredBlock blocks a prefix for a day on a new agent, and returns its row in the list.
func listScoredBlock(t *testing.T, prefix string, summary score.Summary) control.Listed {
	t.Helper()
	agent := agenttest.New(t)
	entry := block.Entry{
		Prefix:  netip.MustParsePrefix(prefix),
		Kind:    block.Block,
		Cause:   block.Dictionary,
		Scope:   block.ScopeMX,
		Until:   time.Now().Add(24 * time.Hour),
		Grounds: summary.Encode(),
	}
	if _, err := agent.Table.Apply(entry, time.Now()); err != nil {
		t.Fatal(err)
	}
	return agent.Server.List(block.Query{}).Entries[0]
}

func TestListHasReasonForNetwork(t *testing.T) {
	t.Parallel()
	row := listScoredBlock(t, "198.18.1.0/24", score.Summary{Offenders: 14})
	wantEqual(t, "reason", row.Reason, "14 offending hosts or subnets in this network")
}

func TestListShowsFirewallUntilItEnds(t *testing.T) {
	t.Parallel()
	for left, want := range map[time.Duration]bool{time.Hour: true, -time.Hour: false} {
		row := listScoredBlock(t, "198.18.1.1/32", score.Summary{AllowanceResult: score.AllowanceResult{
			ExceedsAllowance: true,
			IsFirewalled:     true,
			AllowanceSize:    50,
			FirewalledUntil:  time.Now().Add(left),
		}})

		if got := !row.FirewalledUntil.IsZero(); got != want {
			t.Errorf("with %v left, the row is firewalled: %t, want %t", left, got, want)
		}
	}
}
