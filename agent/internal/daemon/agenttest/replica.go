package agenttest

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/cluster"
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

// AddReplica starts a Replica that joins the node at the address peer.
func (c *Cluster) AddReplica(name string, wire gossip.Wire, peer string) *Replica {
	c.t.Helper()
	o := &Replica{t: c.t, Table: block.New(block.Options{Origin: name})}
	key := filepath.Join(c.dir, name+".key")
	err := os.WriteFile(key, []byte(ClusterKey+"\n"), 0o600)
	if err != nil {
		c.t.Fatal(err)
	}
	o.Node, err = replica.New(replica.Options{
		Node:  name,
		Clock: time.Now,
		Rand:  rand.New(rand.NewPCG(1, 2)),
		Net:   &o.net,
		Table: o.Table,
		Wire:  wire.Max,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	o.Gossip, err = gossip.Open(gossip.Options{
		Name:    name,
		Bind:    c.Addr(99) + ":0",
		KeyFile: key,
		Wire:    wire,
		Version: "from the future",
		Peers:   []string{peer},
		Handler: o.Node.Receive,
		Digest:  o.Node.Digest,
		Merge:   o.Node.Receive,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	o.net.Gossip.Store(o.Gossip)
	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			o.Node.Tick(time.Now())
			time.Sleep(50 * time.Millisecond)
		}
	})
	c.t.Cleanup(func() {
		stop()
		wg.Wait()
		o.Gossip.Close()
	})
	return o
}

// Block adds a manual block of the prefix p.
func (o *Replica) Block(p string) {
	o.t.Helper()
	if _, err := o.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(p), Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}, time.Now()); err != nil {
		o.t.Fatal(err)
	}
}
