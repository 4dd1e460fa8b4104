package cluster_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// An agent whose cluster port is in use still blocks attackers, raises a warning, and joins as soon as the port is
// free.
func TestNodeJoinsClusterOncePortIsFree(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	node := c.NewNode("")
	node.Bind = a.Bind // the port is in use

	node.Serve(node.Config())
	node.Await("warns", func() bool {
		s, err := node.TryStatus()
		return err == nil && s.Cluster.Addr == "" && slices.ContainsFunc(s.Warnings, func(w string) bool {
			return strings.Contains(w, "cannot join the cluster")
		})
	})
	node.LogDictionaryAttack("198.18.0.1", 20)
	node.AwaitRule("198.18.0.1", block.RuleBlock)

	a.Stop()
	node.Await("joins", func() bool {
		s := node.Status()
		return s.Cluster.Addr != "" && len(s.Warnings) == 0
	})
}

// mustReject checks that the agent rejects a request with status 404 or 409 and a hint, and returns the error.
func mustReject(t *testing.T, a *agenttest.Node, path string, req any) *control.Error {
	t.Helper()
	err := a.Client().Post(context.Background(), path, req, &control.Done{})
	got, ok := errors.AsType[*control.Error](err)
	if !ok {
		t.Fatalf("%s: POST %s %+v = %v, want an error from the agent", a.Name, path, req, err)
	}

	isRejection := got.Status == http.StatusConflict || got.Status == http.StatusNotFound
	if !isRejection || got.Hint == "" {
		t.Fatalf("%s: POST %s %+v = %#v, want status 404 or 409 and a hint", a.Name, path, req, got)
	}
	return got
}

// wantContains checks that text contains each of the parts.
func wantContains(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%s = %q, want it to contain %q", what, text, part)
		}
	}
}

// wantWarning checks that one of the node's warnings contains text.
func wantWarning(t *testing.T, node *agenttest.Node, text string) {
	t.Helper()
	if !node.HasWarning(text) {
		t.Errorf("%s has the warnings %q, want one that contains %q", node.Name, node.Status().Warnings, text)
	}
}

func TestPeersCommandReportsMemberState(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.Add("")
	a.Block("198.18.0.1")
	a.Block("198.18.0.2")

	b.Await("has both", func() bool {
		p := b.Peer("mx1")
		return p.Entries == 2 && p.Lag == 0 && p.State == "alive"
	})
	b.Await("compares clocks", func() bool {
		p := b.Peer("mx1")
		return p.ClockOffset != nil && p.RTT != nil
	})

	if got := b.Peers(); !got.Clustered || !got.Encrypted || got.Addr != b.Bind {
		t.Errorf("Peers() = %+v, want an encrypted cluster at %s", got, b.Bind)
	}
	peer := b.Peer("mx1")
	self := b.Peer("mx2")
	if peer.Addr != a.Bind || peer.Wire != replica.WireVersion || peer.Version == "" {
		t.Errorf("mx1 = %+v, want the address %s, wire version %d and a version", peer, a.Bind, replica.WireVersion)
	}
	if len(peer.Key) != 8 || peer.Key != self.Key {
		t.Errorf("the key IDs are %q and %q, want the same 8 characters", peer.Key, self.Key)
	}
	if !self.Self {
		t.Errorf("mx2 = %+v, want it marked as this node", self)
	}
	if offset := *peer.ClockOffset; offset > 5 || offset < -5 {
		t.Errorf("clock offset of mx1 = %v, want at most 5 seconds", offset)
	}

	b.Await("has no warnings", func() bool {
		s := b.Status()
		return s.Cluster.Alive == 1 && s.Cluster.Learned == 2 && len(s.Warnings) == 0
	})

	a.Stop()
	b.Await("the peer has left", func() bool { return b.Peer("mx1").State == "left" })
	b.AwaitRule("198.18.0.1", block.RuleManualBlock)
	if got := b.Peer("mx1").Entries; got != 2 {
		t.Errorf("after mx1 has left, it has %d entries, want 2", got)
	}
}

func TestPeersReportsEncryptionBeforePortIsOpen(t *testing.T) {
	t.Parallel()
	n := agenttest.NewCluster(t, daemon.Serve).NewNode("")
	cfg := n.Config()
	cfg.Cluster.KeyFile = n.Path("missing.key") // keeps the port closed
	n.Serve(cfg)
	n.Await("is running", func() bool {
		_, err := n.TryStatus()
		return err == nil
	})

	if p := n.Peers(); p.Addr != "" || !p.Encrypted {
		t.Errorf("got address %q and encrypted %t, want no address and encrypted", p.Addr, p.Encrypted)
	}
}

// Without a cluster, cluster requests are rejected with a hint, and `peers` reports that there is no cluster.
func TestClusterRequestsAreRejectedOnStandaloneNode(t *testing.T) {
	t.Parallel()

	a := agenttest.Standalone(t, daemon.Serve, "")
	if p := a.Peers(); p.Clustered || len(p.Members) != 0 {
		t.Errorf("Peers() = %+v, want no cluster and no members", p)
	}

	mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "use", ID: "01020304"})
	mustReject(t, a, "/v1/origin", control.OriginRequest{Do: "clear", Node: "mx1"})
	if s := a.Status(); s.Cluster != nil {
		t.Errorf("cluster status = %+v, want nil", s.Cluster)
	}
}

// A node and a newer peer use the features that both support. Unknown messages and records are skipped, counted and
// reported in a warning. A node without a common wire version is excluded, also with a warning.
func TestNodesWithDifferentWireVersionsInteroperate(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a, b := c.Add(""), c.NewNode("")
	b.ShareBlocks = new(true) // avoids the warning about a dry run
	b.Start()

	later := c.AddReplica("mx8", gossip.Wire{Min: 1, Max: replica.WireVersion + 1}, a.Bind)
	later.Block("198.18.8.1/32")
	a.Block("198.18.0.1")
	c.AwaitRule("198.18.8.1", block.RuleManualBlock)
	a.Await("is reached by the node that started later", func() bool {
		return later.Table.Decide(netip.MustParsePrefix("198.18.0.1/32"), time.Now()).Drop
	})

	p := b.Peer("mx8")
	if p.State != "alive" || p.Version != "from the future" || p.Entries != 1 {
		t.Errorf(`mx8 = %+v, want it alive with the version "from the future" and 1 entry`, p)
	}
	gotWire := [3]uint32{p.Wire, p.WireMin, p.WireMax}
	if want := [3]uint32{replica.WireVersion, 1, replica.WireVersion + 1}; gotWire != want {
		t.Errorf("common, lowest and highest wire version of mx8 = %v, want %v", gotWire, want)
	}
	if w := b.Status().Warnings; len(w) > 0 {
		t.Errorf("warnings with a compatible peer = %q, want none", w)
	}

	// Send a message type and a record type that this version does not support.
	later.Gossip.Stream("mx2", []byte{1, 99, 0, 1, 2, 3})
	epoch, seq := later.Table.LastSeq()
	msg := append([]byte{1, 1, 0}, 3)
	msg = append(msg, "mx8"...)
	msg = binary.BigEndian.AppendUint64(msg, epoch)
	msg = binary.AppendUvarint(msg, uint64(time.Now().UnixMilli()))
	msg = binary.AppendUvarint(msg, seq+1)
	msg = binary.AppendUvarint(msg, seq) // the run of records starts after this sequence number
	msg = binary.BigEndian.AppendUint64(msg, uint64(block.StampAt(time.Now())))
	msg = append(msg, 6, 1, 0, 0, 7, 0, 42) // sequence, time, counter, header with kind 7, payload
	later.Gossip.Stream("mx2", msg)

	b.Await("counts both", func() bool {
		counters := b.Peers().Counters
		return counters["unknown_kind"] == 1 && counters["unknown_records"] == 1
	})
	wantWarning(t, b, "skipped 2 cluster messages or entries of a type that this version does not support; "+
		"upgrade this agent")
	if w := b.Status().Warnings; len(w) != 1 {
		t.Errorf("warnings after unknown messages = %q, want exactly one", w)
	}
	if lag := b.Peer("mx8").Lag; lag != 0 {
		t.Errorf("lag after an unknown record = %d, want 0", lag)
	}

	b.Block("198.18.0.2")
	a.AwaitRule("198.18.0.2", block.RuleManualBlock)

	// Add a node that has no wire version in common with the others.
	incompatible := c.AddReplica("mx9", gossip.Wire{Min: replica.WireVersion + 1, Max: replica.WireVersion + 2}, a.Bind)
	a.Await("detects the incompatible protocol", func() bool { return a.Peer("mx9").State == "incompatible" })
	incompatible.Block("198.18.9.1/32")
	a.Block("198.18.0.3")
	b.AwaitRule("198.18.0.3", block.RuleManualBlock)

	wantWarning(t, a, fmt.Sprintf("mx9 (version from the future, protocol %d to %d); "+
		"nothing is replicated to or from them until you upgrade the older agent",
		replica.WireVersion+1, replica.WireVersion+2))

	incompatible.Node.Tick(time.Now())
	if n := incompatible.Table.Count(time.Now()).Entries; n != 1 {
		t.Errorf("the incompatible node has %d entries, want only its own", n)
	}
	if got := a.Why("198.18.9.1").Entries; len(got) > 0 {
		t.Errorf("mx1 has the entries %+v of the incompatible node, want none", got)
	}
}

// A peer can send arbitrary origin names. Names with control characters, spaces or invalid UTF-8 must be rejected.
func TestMalformedOriginNamesAreRejected(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	peer := c.AddReplica("mx8", gossip.Wire{Min: 1, Max: 1}, a.Bind)
	peer.Block("198.18.8.1/32")
	a.AwaitRule("198.18.8.1", block.RuleManualBlock)

	for _, name := range []string{"mx\x1b[2J", "mx 9", "mx\n9", "mx\xff"} {
		// Start with the header of a digest message.
		msg := append([]byte{1, 2, 0, 0}, binary.AppendUvarint(nil, uint64(time.Now().UnixMilli()))...)
		msg = append(append(msg, byte(len(name))), name...)
		msg = append(msg, 1)
		msg = binary.BigEndian.AppendUint64(msg, block.NewEpoch(time.Now(), 1))
		msg = append(msg, 1, 0, 4) // the peer claims to have sequence numbers 1 to 5
		peer.Gossip.Stream("mx1", msg)
	}

	a.Await("the messages are rejected", func() bool { return a.Peers().Counters["messages_malformed"] == 4 })
	if got := a.Peers().Members; len(got) != 2 {
		t.Errorf("members = %+v, want only mx1 and mx8", got)
	}
}
