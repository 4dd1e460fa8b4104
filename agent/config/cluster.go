package config

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/gossip"
)

// In a cluster, the agents of several mail hosts (nodes) send each other their blocks by gossip. This file validates
// the section that makes a host such a node:
//
//	cluster:
//	  peers: [mx2.example.org, "192.0.2.26:7946"]
//	  key_file: /etc/mxshield/cluster.key

// maxPeers limits the length of cluster.peers. A cluster is designed for up to 200 nodes, and one hostname may resolve
// to many of them.
const maxPeers = 200

// Cluster holds the name and addresses of this node, and the list of its peers.
type Cluster struct {
	Name      string   `yaml:"name"`      // node name; defaults to the hostname
	Bind      string   `yaml:"bind"`      // host:port to listen on; defaults to 0.0.0.0:7946
	Advertise string   `yaml:"advertise"` // address announced to peers; detected if empty
	Peers     []string `yaml:"peers"`     // IP addresses or hostnames, each with an optional port
	KeyFile   string   `yaml:"key_file"`  // path of the key file; may be empty only if Bind is a loopback address
	Label     string   `yaml:"label"`     // cluster label; defaults to "mxshield"
	// ShareBlocks is whether peers receive this node's automatic blocks and scores. See Config.SharesBlocks.
	ShareBlocks *bool `yaml:"share_blocks"`
}

// SharesBlocks reports whether the automatic blocks and scores of this node are replicated. By default, those of a dry
// run are not, because the peers would enforce them.
func (c *Config) SharesBlocks() bool {
	switch {
	case c.Cluster == nil:
		return true
	case c.Cluster.ShareBlocks != nil:
		return *c.Cluster.ShareBlocks
	}
	return !c.DryRun
}

// checkCluster validates the cluster section and fills in its defaults. The section is nil for a standalone host.
func (c *checker) checkCluster(cluster *Cluster) {
	if cluster == nil {
		return
	}

	if cluster.Name == "" {
		cluster.Name, _ = os.Hostname()
	}
	c.addGossipError("cluster.name", gossip.CheckName(cluster.Name))
	if cluster.Label != "" {
		c.addGossipError("cluster.label", gossip.CheckLabel(cluster.Label))
	}

	bindsToLoopback := false
	if cluster.Bind != "" {
		bind, err := gossip.ParseBind(cluster.Bind)
		c.addGossipError("cluster.bind", err)
		bindsToLoopback = bind.Addr().IsLoopback()
		if err == nil && bind.Port() == 0 {
			advice := fmt.Sprintf("use the same fixed port on every node; the default is %d", gossip.DefaultPort)
			c.errorf("cluster.bind", advice, "port 0 is not allowed, because peers need a fixed port")
		}
	}
	if cluster.Advertise != "" {
		_, err := gossip.ParseAdvertise(cluster.Advertise)
		c.addGossipError("cluster.advertise", err)
	}

	// The key encrypts the gossip. Only a node that other hosts cannot reach may run without one.
	switch {
	case filepath.IsAbs(cluster.KeyFile):
		cluster.KeyFile = filepath.Clean(cluster.KeyFile)
	case cluster.KeyFile != "":
		c.errorf("cluster.key_file", absolutePathHint, "%q is not an absolute path", cluster.KeyFile)
	case !bindsToLoopback:
		const advice = "copy the key file from an existing node " +
			"(on the first node, run `mxshieldctl cluster key new /etc/mxshield/cluster.key`) " +
			"and set key_file to its path; without a key, bind must be a loopback address"
		c.errorf("cluster", advice, "key_file is missing")
	}

	c.checkPeers(cluster.Peers)
	c.cfg.Cluster = cluster
}

func (c *checker) checkPeers(peers []string) {
	if len(peers) > maxPeers {
		c.errorf("cluster.peers", "list only a few stable peers; the other nodes are discovered automatically",
			"too many peers: %d (maximum %d)", len(peers), maxPeers)
		return
	}

	for i, peer := range peers {
		at := fmt.Sprintf("cluster.peers[%d]", i)
		c.addGossipError(at, gossip.CheckPeer(peer))
		if slices.Contains(peers[:i], peer) {
			c.errorf(at, duplicateHint, "duplicate peer %.100q", peer)
		}
	}
}

// addGossipError records an error from package gossip together with its hint. It ignores nil.
func (c *checker) addGossipError(at string, err error) {
	if err != nil {
		c.errorf(at, hint.Of(err), "%v", err)
	}
}
