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
	x := c.NewNode("")
	x.Bind = a.Bind // the port is in use
	x.Serve(x.Config())
	x.Await("warns", func() bool {
		s, err := x.TryStatus()
		return err == nil && s.Cluster.Addr == "" && slices.ContainsFunc(s.Warnings, func(w string) bool {
			return strings.Contains(w, "cannot join the cluster")
		})
	})
	x.LogDictionaryAttack("198.18.0.1", 20)
	x.AwaitRule("198.18.0.1", block.RuleBlock)
	a.Stop()
	x.Await("joins", func() bool {
		s := x.Status()
		return s.Cluster.Addr != "" && len(s.Warnings) == 0
	})
}

// mustReject checks that the agent rejects a request with status 404 or 409 and a hint, and returns the error.
func mustReject(t *testing.T, a *agenttest.Node, path string, req any) *control.Error {
	t.Helper()
	err := a.Client().Post(context.Background(), path, req, &control.Done{})
	var e *control.Error
	if !errors.As(err, &e) || e.Status != http.StatusConflict && e.Status != http.StatusNotFound || e.Hint == "" {
		t.Fatalf("%s: %s %+v: %v", a.Name, path, req, err)
	}
	return e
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
	p := b.Peers()
	m := b.Peer("mx1")
	self := b.Peer("mx2")
	if !p.Clustered || !p.Encrypted || p.Addr != b.Bind || m.Addr != a.Bind || m.Wire != replica.WireVersion || m.Version == "" || len(m.Key) != 8 || m.Key != self.Key || !self.Self || *m.ClockOffset > 5 || *m.ClockOffset < -5 {
		t.Errorf("%+v", p)
	}
	b.Await("has no warnings", func() bool {
		s := b.Status()
		return s.Cluster.Alive == 1 && s.Cluster.Learned == 2 && len(s.Warnings) == 0
	})
	a.Stop()
	b.Await("the peer has left", func() bool { return b.Peer("mx1").State == "left" })
	b.AwaitRule("198.18.0.1", block.RuleManualBlock)
	if b.Peer("mx1").Entries != 2 {
		t.Errorf("%+v", b.Peer("mx1"))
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
		t.Errorf("%+v", p)
	}
	mustReject(t, a, "/v1/cluster/key", control.KeyRequest{Do: "use", ID: "01020304"})
	mustReject(t, a, "/v1/origin", control.OriginRequest{Do: "clear", Node: "mx1"})
	if s := a.Status(); s.Cluster != nil {
		t.Errorf("%+v", s.Cluster)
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
	if p.State != "alive" || p.Wire != replica.WireVersion || p.WireMin != 1 || p.WireMax != replica.WireVersion+1 || p.Version != "from the future" || p.Entries != 1 {
		t.Errorf("%+v", p)
	}
	if w := b.Status().Warnings; len(w) > 0 {
		t.Errorf("%q", w)
	}

	// Send a message type and a record type that this version does not support.
	later.Gossip.Stream("mx2", []byte{1, 99, 0, 1, 2, 3})
	epoch, seq := later.Table.LastSeq()
	m := append([]byte{1, 1, 0}, 3)
	m = append(m, "mx8"...)
	m = binary.BigEndian.AppendUint64(m, epoch)
	m = binary.AppendUvarint(m, uint64(time.Now().UnixMilli()))
	m = binary.AppendUvarint(m, seq+1)
	m = binary.AppendUvarint(m, seq) // the run of records starts after this sequence number
	m = binary.BigEndian.AppendUint64(m, uint64(block.StampAt(time.Now())))
	m = append(m, 6, 1, 0, 0, 7, 0, 42) // sequence, time, counter, header with kind 7, payload
	later.Gossip.Stream("mx2", m)
	b.Await("counts both", func() bool {
		k := b.Peers().Counters
		return k["unknown_kind"] == 1 && k["unknown_records"] == 1
	})
	if w := b.Status().Warnings; len(w) != 1 || !strings.Contains(w[0], "skipped 2 cluster messages or entries of a type that this version does not support; upgrade this agent") {
		t.Errorf("%q", w)
	}
	if p := b.Peer("mx8"); p.Lag != 0 {
		t.Errorf("%+v", p)
	}
	b.Block("198.18.0.2")
	a.AwaitRule("198.18.0.2", block.RuleManualBlock)

	alien := c.AddReplica("mx9", gossip.Wire{Min: replica.WireVersion + 1, Max: replica.WireVersion + 2}, a.Bind)
	a.Await("detects the incompatible protocol", func() bool { return a.Peer("mx9").State == "incompatible" })
	alien.Block("198.18.9.1/32")
	a.Block("198.18.0.3")
	b.AwaitRule("198.18.0.3", block.RuleManualBlock)
	if w := a.Status().Warnings; !slices.ContainsFunc(w, func(w string) bool {
		return strings.Contains(w, fmt.Sprintf("mx9 (version from the future, protocol %d to %d); nothing is replicated to or from them until you upgrade the older agent", replica.WireVersion+1, replica.WireVersion+2))
	}) {
		t.Errorf("%q", w)
	}
	alien.Node.Tick(time.Now())
	if n := alien.Table.Count(time.Now()).Entries; n != 1 || len(a.Why("198.18.9.1").Entries) > 0 {
		t.Errorf("entries were exchanged with the incompatible node: it has %d", n)
	}
}

// A peer can send arbitrary origin names. Names with control characters, spaces or invalid UTF-8 must be rejected.
func TestMalformedOriginNamesAreRejected(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	a := c.Add("")
	o := c.AddReplica("mx8", gossip.Wire{Min: 1, Max: 1}, a.Bind)
	o.Block("198.18.8.1/32")
	a.AwaitRule("198.18.8.1", block.RuleManualBlock)
	for _, name := range []string{"mx\x1b[2J", "mx 9", "mx\n9", "mx\xff"} {
		// Start with the header of a digest message.
		m := append([]byte{1, 2, 0, 0}, binary.AppendUvarint(nil, uint64(time.Now().UnixMilli()))...)
		m = append(append(m, byte(len(name))), name...)
		m = append(m, 1)
		m = binary.BigEndian.AppendUint64(m, block.NewEpoch(time.Now(), 1))
		m = append(m, 1, 0, 4) // the peer claims to have sequence numbers 1 to 5
		o.Gossip.Stream("mx1", m)
	}
	a.Await("the messages are rejected", func() bool { return a.Peers().Counters["messages_malformed"] == 4 })
	if n := len(a.Peers().Members); n != 2 {
		t.Errorf("%+v", a.Peers().Members)
	}
}
