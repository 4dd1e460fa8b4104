package allowlist

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/gossip"
)

// PeerRules returns never-block rules for the cluster peers that are configured by IP address.
func PeerRules(c *config.Cluster) (list []block.Never) {
	if c == nil {
		return nil
	}
	for _, p := range c.Peers {
		if a, ok := gossip.PeerAddr(p); ok {
			list = append(list, PeerRule(a, p))
		}
	}
	return list
}

// PeerRule returns the never-block rule for one cluster peer.
func PeerRule(a netip.Addr, name string) block.Never {
	return block.Never{Prefix: netip.PrefixFrom(a, a.BitLen()), Rule: "cluster peer " + name, Peer: name}
}
