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
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// An agent whose cluster port is in use still blocks attackers, raises a warning, and joins as soon as the port is
// free.
func TestNodeJoinsClusterOncePortIsFree(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	portOwner := c.Add(defaultConfig)
	node := c.NewNode(defaultConfig)
	node.Bind = portOwner.Bind // the port is in use

	node.Serve(node.Config())
	node.AwaitLog("agent started")
	if !node.HasWarning("cannot join the cluster") {
		t.Fatalf("after the start, the warnings are %q, want one about the port", node.Status().Warnings)
	}
	if addr := node.Status().Cluster.Addr; addr != "" {
		t.Fatalf("while its port is in use, the node listens on %s, want no address", addr)
	}
	node.LogDictionaryAttack("198.18.0.1", enoughToBlock)
	node.AwaitRule("198.18.0.1", block.RuleBlock)

	portOwner.Stop()
	node.Await("joins", func() bool {
		s := node.Status()
		return s.Cluster.Addr != "" && len(s.Warnings) == 0
	})
}

// A command that follows `systemctl start` must find the cluster port open.
func TestAgentIsReadyOnlyAfterOpeningClusterPort(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	c.Add(defaultConfig)
	node := c.NewNode(defaultConfig)

	node.Serve(node.Config())
	node.AwaitLog("agent started")

	beforeStart, _, _ := strings.Cut(node.Log(), "agent started")
	if !strings.Contains(beforeStart, "cluster listener started") {
		t.Errorf("the agent was ready before its cluster port was open:\n%s", node.Log())
	}
}

// mustReject checks that the agent rejects a request with status 404 or 409 and a hint, and returns the error.
func mustReject(t *testing.T, node *agenttest.Node, path string, req any) *control.Error {
	t.Helper()
	err := node.Client().Post(context.Background(), path, req, &control.Done{})
	got, ok := errors.AsType[*control.Error](err)
	if !ok {
		t.Fatalf("%s: POST %s %+v = %v, want an error from the agent", node.Name, path, req, err)
	}

	isRejection := got.Status == http.StatusConflict || got.Status == http.StatusNotFound
	if !isRejection || got.Hint == "" {
		t.Fatalf("%s: POST %s %+v = %#v, want status 404 or 409 and a hint", node.Name, path, req, got)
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
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	mx1.Block("198.18.0.1")
	mx1.Block("198.18.0.2")

	mx2.Await("has both", func() bool {
		p := mx2.Peer("mx1")
		return p.Entries == 2 && p.Lag == 0 && p.State == "alive"
	})
	mx2.Await("compares clocks", func() bool {
		p := mx2.Peer("mx1")
		return p.ClockOffset != nil && p.RTT != nil
	})

	if got := mx2.Peers(); !got.Clustered || !got.Encrypted || got.Addr != mx2.Bind {
		t.Errorf("Peers() = %+v, want an encrypted cluster at %s", got, mx2.Bind)
	}
	peer := mx2.Peer("mx1")
	self := mx2.Peer("mx2")
	if peer.Addr != mx1.Bind || peer.Wire != replica.WireVersion || peer.Version == "" {
		t.Errorf("mx1 = %+v, want the address %s, wire version %d and a version", peer, mx1.Bind, replica.WireVersion)
	}
	if len(peer.Key) != 8 {
		t.Errorf("key ID of mx1 = %q, want 8 characters", peer.Key)
	}
	if peer.Key != self.Key {
		t.Errorf("key ID of mx1 = %q, want %q as on mx2", peer.Key, self.Key)
	}
	if !self.Self {
		t.Errorf("mx2 = %+v, want it marked as this node", self)
	}
	if offset := *peer.ClockOffset; offset > 5 || offset < -5 {
		t.Errorf("clock offset of mx1 = %v, want at most 5 seconds", offset)
	}

	mx2.Await("has no warnings", func() bool {
		s := mx2.Status()
		return s.Cluster.Alive == 1 && s.Cluster.Learned == 2 && len(s.Warnings) == 0
	})

	// The entries of a peer stay in force after it has left.
	mx1.Stop()
	mx2.Await("the peer has left", func() bool { return mx2.Peer("mx1").State == "left" })
	mx2.AwaitRule("198.18.0.1", block.RuleManualBlock)
	if got := mx2.Peer("mx1").Entries; got != 2 {
		t.Errorf("after mx1 has left, it has %d entries, want 2", got)
	}
}

func TestPeersReportsEncryptionBeforePortIsOpen(t *testing.T) {
	t.Parallel()
	n := agenttest.NewCluster(t, daemon.Serve).NewNode(defaultConfig)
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

	node := agenttest.Standalone(t, daemon.Serve, defaultConfig)
	if p := node.Peers(); p.Clustered || len(p.Members) != 0 {
		t.Errorf("Peers() = %+v, want no cluster and no members", p)
	}

	mustReject(t, node, "/v1/cluster/key", control.KeyRequest{Do: "use", ID: "01020304"})
	mustReject(t, node, "/v1/origin", control.OriginRequest{Do: "clear", Node: "mx1"})
	if s := node.Status(); s.Cluster != nil {
		t.Errorf("cluster status = %+v, want nil", s.Cluster)
	}
}

// The following functions write messages by hand, in the format that replica.WireVersion documents. A message starts
// with its wire version, its kind and the length of its signature.

// messageOfUnknownKind returns a message of kind 99, which a later version might send.
func messageOfUnknownKind() []byte {
	header := []byte{replica.WireVersion, 99, 0}
	return append(header, 1, 2, 3)
}

// recordOfUnknownKind returns a message with the next record of the peer mx8. That record has kind 7, which a later
// version might send.
func recordOfUnknownKind(mx8 *agenttest.Replica) []byte {
	const kindRecords = 1
	now := time.Now()
	epoch, lastSeq := mx8.Table.LastSeq()

	msg := []byte{replica.WireVersion, kindRecords, 0}
	msg = appendOrigin(msg, "mx8")
	msg = binary.BigEndian.AppendUint64(msg, epoch)
	msg = binary.AppendUvarint(msg, uint64(now.UnixMilli()))             // clock
	msg = binary.AppendUvarint(msg, lastSeq+1)                           // highest sequence number
	msg = binary.AppendUvarint(msg, lastSeq)                             // base sequence number
	msg = binary.BigEndian.AppendUint64(msg, uint64(block.StampAt(now))) // base timestamp

	record := []byte{1, 0, 0, 7, 0, 42} // sequence, time, counter, kind, and two bytes of payload
	msg = append(msg, byte(len(record)))
	return append(msg, record...)
}

// digestWithOrigin returns a digest message that claims entries 1 to 5 of the named node.
func digestWithOrigin(name string) []byte {
	const kindDigest = 2
	now := time.Now()

	msg := []byte{replica.WireVersion, kindDigest, 0}
	msg = append(msg, 0)                                     // flags
	msg = binary.AppendUvarint(msg, uint64(now.UnixMilli())) // clock
	msg = appendOrigin(msg, name)
	msg = append(msg, 1) // number of epochs
	msg = binary.BigEndian.AppendUint64(msg, block.NewEpoch(now, 1))
	return append(msg, 1, 0, 4) // one range, without a gap before it, that ends 4 after its start
}

func appendOrigin(msg []byte, name string) []byte {
	msg = append(msg, byte(len(name)))
	return append(msg, name...)
}

// A node and a newer peer use the features that both support. Unknown messages and records are skipped, counted and
// reported in a warning. A node without a common wire version is excluded, also with a warning.
func TestNodesWithDifferentWireVersionsInteroperate(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)

	// Add a peer that also supports the next wire version. Entries are replicated in both directions.
	newer := c.AddReplica("mx8", gossip.Wire{Min: 1, Max: replica.WireVersion + 1}, mx1.Bind)
	newer.Block("198.18.8.1/32")
	mx1.Block("198.18.0.1")
	c.AwaitRule("198.18.8.1", block.RuleManualBlock)
	mx1.Await("its block has reached the newer peer", func() bool {
		return newer.Table.Decide(netip.MustParsePrefix("198.18.0.1/32"), time.Now()).Drop
	})

	// Both have joined through mx1, and may learn of each other later.
	mx2.Await("both peers are alive", func() bool { return mx2.Status().Cluster.Alive == 2 })
	mx2.Await("the newer peer knows it", func() bool { return slices.Contains(newer.Gossip.Peers(), "mx2") })

	p := mx2.Peer("mx8")
	if p.State != "alive" || p.Version != "from the future" || p.Entries != 1 {
		t.Errorf(`mx8 = %+v, want it alive with the version "from the future" and 1 entry`, p)
	}
	gotWire := [3]uint32{p.Wire, p.WireMin, p.WireMax}
	if want := [3]uint32{replica.WireVersion, 1, replica.WireVersion + 1}; gotWire != want {
		t.Errorf("common, lowest and highest wire version of mx8 = %v, want %v", gotWire, want)
	}
	if w := mx2.Status().Warnings; len(w) > 0 {
		t.Errorf("warnings with a compatible peer = %q, want none", w)
	}

	// Send a message type and a record type that this version does not support.
	newer.Gossip.Stream("mx2", messageOfUnknownKind())
	newer.Gossip.Stream("mx2", recordOfUnknownKind(newer))

	mx2.Await("counts both", func() bool {
		counters := mx2.Peers().Counters
		return counters["unknown_kind"] == 1 && counters["unknown_records"] == 1
	})
	wantWarning(t, mx2, "skipped 2 cluster messages or entries of a type that this version does not support; "+
		"upgrade the nodes for which `mxshieldctl peers` shows an older version")
	if w := mx2.Status().Warnings; len(w) != 1 {
		t.Errorf("warnings after unknown messages = %q, want exactly one", w)
	}
	if lag := mx2.Peer("mx8").Lag; lag != 0 {
		t.Errorf("lag after an unknown record = %d, want 0", lag)
	}

	mx2.Block("198.18.0.2")
	mx1.AwaitRule("198.18.0.2", block.RuleManualBlock)

	// Add a node that has no wire version in common with the others, once the node that could relay for it has left.
	_ = newer.Gossip.Leave(10 * time.Second)
	onlyNewer := gossip.Wire{Min: replica.WireVersion + 1, Max: replica.WireVersion + 2}
	incompatible := c.AddReplica("mx9", onlyNewer, mx1.Bind)
	mx1.Await("detects the incompatible protocol", func() bool { return mx1.Peer("mx9").State == "incompatible" })
	incompatible.Block("198.18.9.1/32")
	mx1.Block("198.18.0.3")
	mx2.AwaitRule("198.18.0.3", block.RuleManualBlock)

	wantWarning(t, mx1, fmt.Sprintf("mx9 (version from the future, protocol %d to %d); "+
		"nothing is replicated to or from them until you upgrade the older agent",
		replica.WireVersion+1, replica.WireVersion+2))

	incompatible.Node.Tick(time.Now())
	if n := incompatible.Table.Count(time.Now()).Entries; n != 1 {
		t.Errorf("the incompatible node has %d entries, want only its own", n)
	}
	if got := mx1.Why("198.18.9.1").Entries; len(got) > 0 {
		t.Errorf("mx1 has the entries %+v of the incompatible node, want none", got)
	}
}

// A peer can send arbitrary origin names. Names with control characters, spaces or invalid UTF-8 must be rejected.
func TestMalformedOriginNamesAreRejected(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	peer := c.AddReplica("mx8", agenttest.CurrentWire, mx1.Bind)
	peer.Block("198.18.8.1/32")
	mx1.AwaitRule("198.18.8.1", block.RuleManualBlock)

	names := []string{"mx\x1b[2J", "mx 9", "mx\n9", "mx\xff"}
	for _, name := range names {
		peer.Gossip.Stream("mx1", digestWithOrigin(name))
	}

	mx1.Await("all messages are rejected", func() bool {
		return int(mx1.Peers().Counters["messages_malformed"]) == len(names)
	})
	if got := mx1.Peers().Members; len(got) != 2 {
		t.Errorf("members = %+v, want only mx1 and mx8", got)
	}
}
