package agenttest

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

// A Replica is a simulated cluster member that runs only gossip and replication, without the rest of an agent. A test
// chooses which protocol versions it supports and which blocks it announces.
type Replica struct {
	Gossip *gossip.Cluster
	Node   *replica.Node
	Table  *block.Table

	t   *testing.T
	net cluster.Transport
}

// CurrentWire is the range of wire versions that the agent supports.
var CurrentWire = gossip.Wire{Min: replica.WireVersion, Max: replica.WireVersion}

// AddReplica starts a Replica that joins the node at the address peer.
func (c *Cluster) AddReplica(name string, wire gossip.Wire, peer string) *Replica {
	c.t.Helper()
	r := &Replica{t: c.t, Table: block.New(block.Options{Origin: name})}
	key := filepath.Join(c.dir, name+".key")
	err := os.WriteFile(key, []byte(ClusterKey+"\n"), 0o600)
	must(c.t, err)

	r.Node, err = replica.New(replica.Options{
		Node:  name,
		Clock: time.Now,
		Rand:  rand.New(rand.NewPCG(1, 2)),
		Net:   &r.net,
		Table: r.Table,
	})
	must(c.t, err)

	r.Gossip, err = gossip.Open(gossip.Options{
		Name:    name,
		Bind:    c.Addr(99) + ":0",
		KeyFile: key,
		Wire:    wire,
		Version: "from the future",
		Peers:   []string{peer},
		Handler: r.Node.Receive,
		Digest:  r.Node.Digest,
		Merge:   r.Node.Receive,
	})
	must(c.t, err)
	r.net.Gossip.Store(r.Gossip)
	c.t.Cleanup(func() { r.Gossip.Close() })

	Go(c.t, func(ctx context.Context) {
		for ctx.Err() == nil {
			r.Node.Tick(time.Now())
			time.Sleep(50 * time.Millisecond)
		}
	})
	return r
}

// Block adds a manual block of the prefix p.
func (r *Replica) Block(p string) {
	r.t.Helper()
	prefix := netip.MustParsePrefix(p)
	entry := block.Entry{Prefix: prefix, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
	_, err := r.Table.Apply(entry, time.Now())
	must(r.t, err)
}
