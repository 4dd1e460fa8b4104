package cluster_test

import (
	"bytes"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/store"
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

func TestNodesRestartWhileConfiguredPeerIsDown(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	seed := c.Add("")
	a := c.Add("")
	b := c.NewNode("")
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

func TestConfiguredPeerThatIsDownIsListedOnce(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	seed, a := c.Add(""), c.Add("")
	c.AwaitMembers()
	seed.Block("198.18.0.1")
	a.AwaitRule("198.18.0.1", block.RuleManualBlock)
	seed.Stop()
	a.Stop()
	startWithPeer(a, seed)

	if p := a.Peer(seed.Name); p.State != "unreached" || p.Addr != seed.Bind || p.Entries != 1 {
		t.Errorf("after a restart, the stopped peer is %+v, want it unreached at %s with 1 entry", p, seed.Bind)
	}
	if p := a.Peer(seed.Bind); p.Name != "" {
		t.Errorf("after a restart, the stopped peer is also listed as %s, want only its name", p.Name)
	}

	a.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: seed.Name}, new(control.Done))
	if !a.Peer(seed.Name).Suspended {
		t.Error("after `origin suspend`, the stopped peer is not suspended")
	}
}

// The test follows the steps in the manual.
func TestRemovedNodeIsForgotten(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	b, a, removed := c.Add(""), c.Add(""), c.Add("") // b is the only configured peer of a
	c.AwaitMembers()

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

	a.Await("the node has left", func() bool { return a.Peer(removed.Name).State == "left" })
	a.Await("the node is forgotten after a restart", func() bool {
		a.Stop()
		if saved := savedMembers(t, a); !bytes.Contains(saved, []byte(removed.Bind)) {
			if !bytes.Contains(saved, []byte(b.Bind)) {
				t.Fatalf("after the removal, the node saved %s, want the remaining peer %s", saved, b.Bind)
			}
			return true
		}

		startWithPeer(a, b)
		a.Await("has measured its peer's clock", func() bool { return a.Peer(b.Name).ClockOffset != nil })
		if p := a.Peer(removed.Name); p.Name != "" {
			t.Fatalf("after a restart, the removed node is listed as %s, want it not listed", p.State)
		}
		return false
	})
}
