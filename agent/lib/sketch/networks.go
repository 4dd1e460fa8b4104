package sketch

import "github.com/mxshield/mxshield/agent/lib/netkey"

// A NetworkCounter finds the networks that hold a large share of a set of clients. A network is an IPv6 /32, which is
// what a provider is typically allocated, or an IPv4 /16. Networks share 4,096 counters, so about one network in 4,096
// is mistaken for a given crowded one. The zero value is empty.
//
// A client is given as its key; see netkey.Of.
type NetworkCounter struct {
	counts [1 << networkCounterBits]uint32
	total  uint32
}

const (
	networkCounterBits = 12
	crowdedShare       = 64 // a network is crowded if it holds more than one in this many clients
)

// Add counts a client.
func (c *NetworkCounter) Add(client uint64) {
	c.counts[networkIndex(client)]++
	c.total++
}

// IsCrowded reports whether the client's network holds more than a 64th of all clients.
func (c *NetworkCounter) IsCrowded(client uint64) bool {
	return c.counts[networkIndex(client)] > c.total/crowdedShare
}

// networkIndex returns the index of the counter for a client's network.
func networkIndex(client uint64) uint64 {
	network := client >> 32 // the IPv6 /32
	if netkey.Is4(client) {
		network = client >> 16 << 32 // the IPv4 /16, shifted so that it differs from all IPv6 networks
	}
	return network * goldenRatio >> (64 - networkCounterBits) // multiplicative hash
}
