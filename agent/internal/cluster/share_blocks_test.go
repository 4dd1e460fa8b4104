package cluster_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

const dryRunWarning = "this node is in a dry run, but these peers enforce its automatic blocks: enforcer"

func TestDryRunNodeWarnsWhileEnforcingPeerReceivesItsBlocks(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, _ := c.Add(""), c.Add("")
	c.AwaitMembers()

	a.LogDictionaryAttack("198.18.0.1", 20)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	wantContains(t, "answer while all nodes are in a dry run", a.Why("198.18.0.1").Words, "would be BLOCKED")
	if a.HasWarning("dry run") {
		t.Errorf("warnings while all nodes are in a dry run = %q, want none about it", a.Status().Warnings)
	}

	c.AddReplica("enforcer", gossip.Wire{Min: replica.WireMin, Max: replica.WireVersion}, a.Bind)
	a.Await("warning", func() bool { return a.HasWarning(dryRunWarning) })
	why := a.Why("198.18.0.1")
	if !slices.Equal(why.EnforcedBy, []string{"enforcer"}) {
		t.Errorf("the block is enforced by %q, want enforcer", why.EnforcedBy)
	}
	wantContains(t, "answer with an enforcing peer", why.Words, "is BLOCKED", "dropped on enforcer")

	a.Stop()
	a.ShareBlocks = new(true)
	a.Start()
	a.Await("the enforcing peer", func() bool { return len(a.Why("198.18.0.1").EnforcedBy) == 1 })
	if a.HasWarning("dry run") {
		t.Errorf("warnings with share_blocks set = %q, want none about the dry run", a.Status().Warnings)
	}
}

func TestUnsharedBlocksAndScoresStayOnTheirNode(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	peer := c.Add("")
	trial := c.NewNode("")
	trial.ShareBlocks = new(false)
	trial.Start()
	c.AwaitMembers()

	// With the points of both nodes, the peer would block the second client.
	trial.LogDictionaryAttack("198.18.0.2", 8)
	trial.LogDictionaryAttack("198.18.0.1", 20)
	trial.AwaitRule("198.18.0.1", block.RuleBlock)
	trial.Block("198.18.0.3")
	peer.AwaitRule("198.18.0.3", block.RuleManualBlock)
	peer.LogDictionaryAttack("198.18.0.2", 8)
	peer.LogDictionaryAttack("198.18.0.4", 20)
	c.AwaitRule("198.18.0.4", block.RuleBlock)

	// The blocks also stay unshared after a restart.
	trial.Stop()
	trial.Start()
	trial.AwaitRule("198.18.0.1", block.RuleBlock)
	trial.Block("198.18.0.5")
	peer.AwaitRule("198.18.0.5", block.RuleManualBlock)

	for _, client := range []string{"198.18.0.1", "198.18.0.2"} {
		if w := peer.Why(client); w.Decision.Drop {
			t.Errorf("the peer answers %q, want no block", w.Words)
		}
	}

	for client, want := range map[string]bool{"198.18.0.1": true, "198.18.0.3": false, "198.18.0.4": false} {
		for _, words := range []string{trial.Why(client).Words, ask(trial, client).Words} {
			if got := strings.Contains(words, "share_blocks: false"); got != want {
				t.Errorf("%q calls the block unshared: %t, want %t", words, got, want)
			}
		}
	}
	if onTrial, onPeer := trial.Status().Cluster.Unshared, peer.Status().Cluster.Unshared; !onTrial || onPeer {
		t.Errorf("the status shows unshared blocks: %t, on the peer: %t; want true, false", onTrial, onPeer)
	}

	peer.Unblock("198.18.0.1")
	trial.AwaitRule("198.18.0.1", block.RuleCleared)
}

func TestUnsharedNodeCreditsMailThatPeerAccepted(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	peer := c.Add("")
	trial := c.NewNode("")
	trial.ShareBlocks = new(false)
	trial.Start()
	c.AwaitMembers()

	const partner = "198.18.5.1"
	peer.Deliver(partner, 60)
	peer.Await("the accepted mail", func() bool {
		a := peer.Why(partner).Activity
		return a != nil && a.Accepted == 60
	})

	trial.LogDictionaryAttack(partner, 8)
	trial.Await("the peer's credit cancels the points", func() bool {
		score := trial.Why(partner).Known
		return score != nil && score.Score <= 0
	})
}
