package cluster_test

import (
	"bytes"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/store"
)

// startWithPeer starts a stopped node with one configured peer.
func startWithPeer(n, peer *agenttest.Node) {
	cfg := n.Config()
	cfg.Cluster.Peers = []string{peer.Bind}
	n.Serve(cfg)
	n.Await("is in the cluster", func() bool {
		s, err := n.TryStatus()
		return err == nil && s.Cluster.Addr != ""
	})
}

// savedMembers returns the members in the state file of a stopped node.
func savedMembers(t *testing.T, n *agenttest.Node) (members []byte) {
	t.Helper()
	file, err := store.OpenCopy(n.Path("state.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	err = file.Load(store.LoadFuncs{
		Entry:      func(block.Entry) {},
		Checkpoint: func(string, []byte) {},
		Extra: func(name string, v []byte) {
			if name == "cluster members" {
				members = bytes.Clone(v)
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return members
}

// Two nodes whose only configured peer is down find each other through the members that they have saved.
func TestNodesRestartWhileConfiguredPeerIsDown(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	seed := c.Add(defaultConfig)
	a := c.Add(defaultConfig)
	b := c.NewNode(defaultConfig)
	startWithPeer(b, seed)
	b.Bind = b.Status().Cluster.Addr
	c.AwaitMembers()

	for _, n := range c.Nodes {
		n.Stop()
	}
	startWithPeer(a, seed)
	startWithPeer(b, seed)

	a.Block("198.18.0.1")
	b.AwaitRule("198.18.0.1", block.RuleManualBlock)
}

// After a restart, a stopped peer is both configured by address and saved by name. It must appear only by name.
func TestConfiguredPeerThatIsDownIsListedOnce(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	seed, node := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	seed.Block("198.18.0.1")
	node.AwaitRule("198.18.0.1", block.RuleManualBlock)

	seed.Stop()
	node.Stop()
	startWithPeer(node, seed)

	if p := node.Peer(seed.Name); p.State != "unreached" || p.Addr != seed.Bind || p.Entries != 1 {
		t.Errorf("after a restart, the stopped peer is %+v, want it unreached at %s with 1 entry", p, seed.Bind)
	}
	if p := node.Peer(seed.Bind); p.Name != "" {
		t.Errorf("after a restart, the stopped peer is also listed as %s, want only its name", p.Name)
	}

	node.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: seed.Name}, new(control.Done))
	if !node.Peer(seed.Name).Suspended {
		t.Error("after `origin suspend`, the stopped peer is not suspended")
	}
}

// A node is removed from the cluster as the manual describes. It forgets its peers, and they forget it.
func TestRemovedNodeIsForgotten(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	seed := c.Add(defaultConfig)
	remaining := c.Add(defaultConfig)
	removed := c.Add(defaultConfig)
	c.AwaitMembers()

	// Run the removed node once without a cluster section.
	removed.Stop()
	cfg := removed.Config()
	cfg.Cluster = nil
	removed.Serve(cfg)
	removed.Await("runs standalone", func() bool {
		_, err := removed.TryStatus()
		return err == nil
	})
	removed.Stop()
	if got := savedMembers(t, removed); len(got) > 0 {
		t.Errorf("without a cluster section, the node saved %s, want no members", got)
	}

	// Restart the remaining node until its state file no longer has the removed one.
	remaining.Await("the node has left", func() bool { return remaining.Peer(removed.Name).State == "left" })
	var saved []byte
	remaining.Await("the node is forgotten after a restart", func() bool {
		remaining.Stop()
		saved = savedMembers(t, remaining)
		if !bytes.Contains(saved, []byte(removed.Bind)) {
			return true
		}

		startWithPeer(remaining, seed)
		awaitClockOffset(remaining, seed)
		if p := remaining.Peer(removed.Name); p.Name != "" {
			t.Fatalf("after a restart, the removed node is listed as %s, want it not listed", p.State)
		}
		return false
	})

	if !bytes.Contains(saved, []byte(seed.Bind)) {
		t.Errorf("after the removal, the node saved %s, want the remaining peer %s", saved, seed.Bind)
	}
}

// awaitClockOffset waits until n has exchanged enough messages with peer to compare their clocks.
func awaitClockOffset(n, peer *agenttest.Node) {
	n.Await("has measured its peer's clock", func() bool { return n.Peer(peer.Name).ClockOffset != nil })
}
