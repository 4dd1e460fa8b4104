package cluster_test

import (
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// These commands create no entry in the block table, whose receipt a peer could confirm.
func TestPeerThatCannotAnswerMayStillDrop(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	c.AddReplica("mute", agenttest.CurrentWire, mx1.Bind)
	mx1.Await("the peer has joined", func() bool { return mx1.Status().Cluster.Alive == 1 })

	for path, request := range map[string]any{
		"/v1/unblock": control.UnblockRequest{Cause: "dictionary"},
		"/v1/allow":   control.BlockRequest{Prefix: "domain:example.net"},
	} {
		var done control.Done
		mx1.Post(path, request, &done)
		if !done.Cluster.MayDrop() {
			t.Errorf("%s: the confirmation is %v, want a warning", path, done.Cluster)
		}
	}
}

func TestBulkAllowCountsBlocksThatRemain(t *testing.T) {
	t.Parallel()
	mx1 := agenttest.Standalone(t, daemon.Serve, defaultConfig)
	mx1.Block("198.18.0.1")

	for prefix, want := range map[string]int{"198.18.0.0/24": 1, "198.18.1.0/24": 0} {
		var summary control.OrderSummary
		mx1.Post("/v1/orders", map[string]string{"kind": "allow", "prefix": prefix}, &summary)
		if summary.StillBlocked != want {
			t.Errorf("allow %s: StillBlocked = %d, want %d", prefix, summary.StillBlocked, want)
		}
	}
}

// A second node with the name of a member receives no unblocks.
func TestUnblockIsNotConfirmedForNodeWithDuplicateName(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	c.Add(defaultConfig)
	c.AwaitMembers()

	clone := c.NewNode(defaultConfig)
	cfg := clone.Config()
	cfg.Cluster.Name = "mx2"
	clone.Serve(cfg)
	mx1.Await("the duplicate is reported", func() bool { return mx1.HasWarning("has the same name") })

	mx1.Block("198.18.0.1")
	confirmation := mx1.Unblock("198.18.0.1").Cluster
	if !confirmation.MayDrop() {
		t.Errorf("the confirmation is %v, want a warning", confirmation)
	}
	wantContains(t, "confirmation", confirmation.String(), c.Addr(13))
}
