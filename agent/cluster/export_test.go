package cluster

import "github.com/mxshield/mxshield/gossip/replica"

// ConnectTo replaces the cluster's replica with one that uses a simulated network, and returns it.
func (c *Cluster) ConnectTo(net replica.Net) (*replica.Node, error) {
	options := c.replicaOptions(nil)
	options.Net = net

	var err error
	c.replica, err = replica.New(options)
	return c.replica, err
}
