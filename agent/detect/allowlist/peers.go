package allowlist

import (
	"context"
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/gossip"
)

// PeerRules returns never-block rules for the cluster peers that are configured by IP address.
func PeerRules(cluster *config.Cluster) (list []block.Never) {
	if cluster == nil {
		return nil
	}

	for _, peer := range cluster.Peers {
		if a, ok := gossip.PeerAddr(peer); ok {
			list = append(list, PeerRule(a, peer))
		}
	}
	return list
}

// ResolvePeers is like PeerRules, but also looks up the peers that are configured by name.
func ResolvePeers(ctx context.Context, r Resolver, cluster *config.Cluster) []block.Never {
	if cluster == nil {
		return nil
	}

	list := PeerRules(cluster)
	for _, peer := range cluster.Peers {
		if _, isAddr := gossip.PeerAddr(peer); isAddr {
			continue
		}
		host, _, _ := strings.Cut(peer, ":")
		for _, a := range dnsallow.LookupAddresses(ctx, r, host, func(error) {}) {
			list = append(list, PeerRule(a, host))
		}
	}
	return list
}

// PeerRule returns the never-block rule for one cluster peer.
func PeerRule(a netip.Addr, name string) block.Never {
	return block.Never{Prefix: netip.PrefixFrom(a, a.BitLen()), Rule: "cluster peer " + name, Peer: name}
}
