package cluster

import (
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/gossip"
)

// Transport implements replica.Net on top of the gossip layer. The replica exists from the start, whereas the gossip
// connection may open later, or be replaced when this node's address changes. Without one, there are no peers.
type Transport struct {
	Gossip atomic.Pointer[gossip.Cluster] // nil while the cluster port is not open
}

// Peers and the following methods are those of replica.Net.
func (t *Transport) Peers() []string {
	if c := t.Gossip.Load(); c != nil {
		return c.Peers()
	}
	return nil
}

func (t *Transport) Send(peer string, msg []byte) bool {
	c := t.Gossip.Load()
	return c != nil && c.Send(peer, msg)
}

func (t *Transport) Stream(peer string, msg []byte) bool {
	c := t.Gossip.Load()
	return c != nil && c.Stream(peer, msg)
}

func (t *Transport) Behind() time.Duration {
	if c := t.Gossip.Load(); c != nil {
		return c.Behind()
	}
	return 0
}
