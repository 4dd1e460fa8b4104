package check

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/ops/export"
	"github.com/mxshield/mxshield/agent/ops/notify"
	"github.com/mxshield/mxshield/gossip"
)

// checkIntegrations prints the systems that receive data from the agent: peers, DNS clients, AbuseIPDB and Prometheus.
func (c *checker) checkIntegrations() {
	if c.cfg.Cluster != nil {
		c.checkCluster(c.cfg.Cluster)
	}

	if publish := c.cfg.DNS.Publish; publish != nil {
		zones := strings.Trim(publish.Zone+", "+publish.KnownSendersZone, ", ")
		clients := cmp.Or(hint.List(publish.Clients), "this host")
		c.printLine("publish", "%s on %s, for %s", zones, publish.Listen, clients)
	}

	if keyFile := c.cfg.AbuseIPDB.KeyFile; keyFile != "" {
		_, err := privsep.ReadKeyFile(keyFile)
		c.addError(err)

		reporting := "off"
		if c.cfg.AbuseIPDB.Report && !c.cfg.DryRun {
			reporting = "on"
		}
		c.printLine("abuseipdb", "key file %s; automatic reporting %s", keyFile, reporting)
	}

	if c.cfg.Metrics.IsValid() {
		agentIsRunning := control.IsListening(c.cfg.Socket)
		c.addError(export.CheckMetrics(c.cfg.Metrics, agentIsRunning, c.printLine))
	}
}

// checkCluster prints the peers, checks the key file, and states whether this node's blocks reach the peers.
func (c *checker) checkCluster(cluster *config.Cluster) {
	key := "no key (loopback only)"
	if cluster.KeyFile != "" {
		key = "key file " + cluster.KeyFile
		c.addError(gossip.CheckKeyFile(cluster.KeyFile))
	}
	peers := cmp.Or(strings.Join(cluster.Peers, ", "), "none configured (other nodes can still connect to this node)")
	c.printLine("cluster", "node %s; peers: %s; %s", cluster.Name, peers, key)

	switch {
	case !c.cfg.SharesBlocks():
		c.printLine(sameSection, "%s", control.UnsharedNote)
	case c.cfg.DryRun:
		c.printLine(sameSection, "peers that are not in a dry run enforce the automatic blocks of this node")
	}

	if bits := c.cfg.Block.IPv6Prefix; bits < block.SourceBits6 {
		c.warn(sameSection, fmt.Sprintf("block.ipv6_prefix is %d, so the automatic blocks, scores and users of "+
			"IPv6 clients are not shared with the peers; set it to %d on every node", bits, block.SourceBits6))
	}
}

// checkNotifications prints the notification channels and hooks.
func (c *checker) checkNotifications(ctx context.Context) {
	destinations := notify.Destinations{Notify: c.cfg.Notify, Hooks: c.cfg.Hooks, OwnDomains: c.cfg.OwnDomains}
	node, _ := os.Hostname()
	if c.cfg.Cluster != nil {
		node = c.cfg.Cluster.Name
	}
	for _, err := range notify.Check(ctx, destinations, node, c.configPath, c.printLine) {
		c.addError(err)
	}
}
