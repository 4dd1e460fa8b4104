package cluster_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// A log server is in a dry run and shares its blocks. All nodes of a test cluster are like that; a replica is not.
func TestDryRunNodeNamesPeersThatEnforceItsBlocks(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	node := c.Add(defaultConfig)
	c.Add(defaultConfig)
	c.AwaitMembers()

	node.LogDictionaryAttack("198.18.0.1", enoughToBlock)
	c.AwaitRule("198.18.0.1", block.RuleBlock)
	wantContains(t, "answer while all nodes are in a dry run", node.Why("198.18.0.1").Words, "would be BLOCKED")

	c.AddReplica("enforcer", agenttest.CurrentWire, node.Bind)
	node.Await("the enforcing peer", func() bool {
		return slices.Equal(node.Why("198.18.0.1").EnforcedBy, []string{"enforcer"})
	})
	wantContains(t, "answer with an enforcing peer", node.Why("198.18.0.1").Words, "is BLOCKED", "dropped on enforcer")
}

// wantUnsharedNote checks whether both `why` and `ask` on the node say that the block of the client is not shared.
func wantUnsharedNote(t *testing.T, node *agenttest.Node, client string, want bool) {
	t.Helper()
	for _, words := range []string{node.Why(client).Words, ask(node, client).Words} {
		if got := strings.Contains(words, "applies only to this node"); got != want {
			t.Errorf("%q calls the block of %s unshared: %t, want %t", words, client, got, want)
		}
	}
}

// By default, a node in a dry run keeps its automatic blocks and scores to itself. It still sends manual blocks, and
// receives the blocks and unblocks of its peer.
func TestBlocksAndScoresOfDryRunStayOnTheirNode(t *testing.T) {
	t.Parallel()
	const (
		blockedByUnshared   = "198.18.0.1"
		scoredByBoth        = "198.18.0.2" // the points of both nodes together would cause a block
		blockedManually     = "198.18.0.3"
		blockedByPeer       = "198.18.0.4"
		blockedAfterRestart = "198.18.0.5"
	)
	c := agenttest.NewCluster(t, daemon.Serve)
	peer := c.Add(defaultConfig)
	unshared := c.NewNode(defaultConfig)
	unshared.ShareBlocks = nil
	unshared.Start()
	c.AwaitMembers()

	unshared.LogDictionaryAttack(scoredByBoth, tooFewToBlock)
	unshared.LogDictionaryAttack(blockedByUnshared, enoughToBlock)
	unshared.AwaitRule(blockedByUnshared, block.RuleBlock)
	unshared.Block(blockedManually)
	peer.AwaitRule(blockedManually, block.RuleManualBlock)

	peer.LogDictionaryAttack(scoredByBoth, tooFewToBlock)
	peer.LogDictionaryAttack(blockedByPeer, enoughToBlock)
	c.AwaitRule(blockedByPeer, block.RuleBlock)

	// The blocks also stay unshared after a restart. The manual block shows that replication has resumed.
	unshared.Stop()
	unshared.Start()
	unshared.AwaitRule(blockedByUnshared, block.RuleBlock)
	unshared.Block(blockedAfterRestart)
	peer.AwaitRule(blockedAfterRestart, block.RuleManualBlock)

	for _, client := range []string{blockedByUnshared, scoredByBoth} {
		if why := peer.Why(client); why.Decision.Drop {
			t.Errorf("the peer answers %q, want no block of %s", why.Words, client)
		}
	}

	// The node says which blocks it does not share.
	const withNote, withoutNote = true, false
	wantUnsharedNote(t, unshared, blockedByUnshared, withNote)
	wantUnsharedNote(t, unshared, blockedManually, withoutNote)
	wantUnsharedNote(t, unshared, blockedByPeer, withoutNote)
	if !unshared.Status().Cluster.Unshared {
		t.Error("in a dry run, the status has Unshared = false, want true")
	}
	if peer.Status().Cluster.Unshared {
		t.Error("the peer's status has Unshared = true, want false")
	}

	// The peer can lift a block that it never received.
	peer.Unblock(blockedByUnshared)
	unshared.AwaitRule(blockedByUnshared, block.RuleCleared)
}

func TestUnsharedNodeCreditsMailThatPeerAccepted(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	peer := c.Add(defaultConfig)
	unshared := c.NewNode(defaultConfig)
	unshared.ShareBlocks = new(false)
	unshared.Start()
	c.AwaitMembers()

	const partner, messages = "198.18.5.1", 60
	peer.Deliver(partner, messages)
	peer.Await("the accepted mail", func() bool {
		activity := peer.Why(partner).Activity
		return activity != nil && activity.Accepted == messages
	})

	unshared.LogDictionaryAttack(partner, tooFewToBlock)
	unshared.Await("the peer's credit cancels the points", func() bool {
		score := unshared.Why(partner).Known
		return score != nil && score.Score <= 0
	})
}
