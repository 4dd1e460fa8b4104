package cluster

import (
	"context"

	"github.com/mxshield/mxshield/gossip/replica"
)

// ConnectTo replaces the cluster's replica with one that uses a simulated network, and returns it.
func (c *Cluster) ConnectTo(net replica.Net) (*replica.Node, error) {
	options := c.replicaOptions(nil)
	options.Net = net

	var err error
	c.replica, err = replica.New(options)
	return c.replica, err
}

// queryFunc is a Network that only sends queries.
type queryFunc struct {
	Network
	query func(request []byte) ([]byte, error)
}

func (q queryFunc) Query(_ context.Context, _ string, request []byte) ([]byte, error) {
	return q.query(request)
}

// ExchangeThrough exchanges records with a peer. It calls query in place of the network.
func (x *NameExchange) ExchangeThrough(peer string, query func(request []byte) ([]byte, error)) error {
	exchange := x.exchange()
	exchange.Network = queryFunc{query: query}
	return exchange.compareWith(context.Background(), peer)
}
