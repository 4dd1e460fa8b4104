package cluster

import (
	"encoding/json"

	"github.com/mxshield/mxshield/agent/detect/allowlist"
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

// ExchangeThrough exchanges records with a peer. It calls query in place of the network.
func (x *NameExchange) ExchangeThrough(peer string, query func(request []byte) ([]byte, error)) error {
	ask := func(request namePage) (*namePage, error) {
		encoded, _ := json.Marshal(nameMessage{&request})
		encoded, err := query(encoded)
		if err != nil {
			return nil, err
		}

		var response nameMessage
		err = json.Unmarshal(encoded, &response)
		return response.Names, err
	}
	return exchangeNames(x.Records, ask, func(records []allowlist.NameRecord) { x.merge(peer, records) })
}
