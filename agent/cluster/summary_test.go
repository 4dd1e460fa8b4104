package cluster_test

import (
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestSummaryCountsUnblockOnPeerOnce(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	awaitUnblocked := func(node *agenttest.Node, want uint64) {
		t.Helper()
		var summary control.Summary
		node.Await("the unblock is counted", func() bool {
			node.Get("/v1/summary", nil, &summary)
			return summary.Unblocked >= want
		})
		if summary.Unblocked != want {
			t.Fatalf("%s counts %d unblocks, want %d", node.Name, summary.Unblocked, want)
		}
	}

	for i, tt := range []struct{ client, unblock string }{
		{"198.18.0.1", "198.18.0.1"},
		{"2001:db8:1::1", "2001:db8:1::1"},
		{"198.18.1.1", "198.18.1.0/24"},
	} {
		mx1.LogDictionaryAttack(tt.client, 20)
		c.AwaitRule(tt.client, block.RuleBlock)

		mx2.Unblock(tt.unblock)
		mx2.Unblock(tt.unblock)

		awaitUnblocked(mx1, uint64(i+1))
		awaitUnblocked(mx2, uint64(i+1))
	}

	mx1.LogDictionaryAttack("198.18.2.1", 20)
	c.AwaitRule("198.18.2.1", block.RuleBlock)
	mx2.Post("/v1/allow", control.BlockRequest{Prefix: "198.18.2.1"}, new(control.Done))
	awaitUnblocked(mx1, 4)
}
