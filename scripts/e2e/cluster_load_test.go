//go:build linux

package e2e

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestClusterRecoversFromStarvedNodes suspends both seed nodes until the others have declared them failed. After they
// resume, all nodes must have the same entries again.
func TestClusterRecoversFromStarvedNodes(t *testing.T) {
	testenv.Require(t, testenv.Long)
	c := startCluster(t, clusterOptions{nodes: 5})

	seeds := c.nodes[:2]
	others := c.nodes[2:]
	c.runSubtest("briefly", func() { c.testStarvation(seeds, others, 0) })
	c.runSubtest("until gossip to them has ended", func() { c.testStarvation(seeds, others, time.Minute) })
}

// testStarvation suspends the starved nodes until the running ones have declared them failed, and then for the extra
// time.
func (c *cluster) testStarvation(starved, running []*rig, extra time.Duration) {
	src := c.nextSources(3)
	unblocked := src[0]
	lastBlock := src[1]
	missed := src[2]

	// The last block may not reach the peers before the nodes are suspended.
	starved[0].mustCtl("block", unblocked.String())
	c.awaitConvergence(c.nodes...)
	starved[0].mustCtl("block", lastBlock.String())
	for _, r := range starved {
		r.freeze()
	}
	c.awaitMembership(running...)

	// The suspended nodes miss these changes, and their filters keep the old state.
	running[0].mustCtl("unblock", unblocked.String())
	running[1].mustCtl("block", missed.String())
	c.awaitDropStates(starved, map[netip.Addr]bool{unblocked: true, missed: false})
	time.Sleep(extra)

	// All nodes have all changes after the suspended ones resume.
	for _, r := range starved {
		r.resume()
	}
	resumed := time.Now()
	c.awaitMembership(c.nodes...)
	c.awaitConvergence(c.nodes...)
	c.t.Logf("all nodes are alive and have the same entries after %s", time.Since(resumed).Round(100*time.Millisecond))
	c.awaitDropStates(c.nodes, map[netip.Addr]bool{unblocked: false, lastBlock: true, missed: true})
	c.awaitInSync()
}

// awaitInSync waits until every node has compared its entries with all others and found no difference.
func (c *cluster) awaitInSync() {
	c.t.Helper()
	for _, r := range c.nodes {
		c.eventually(r.host.Name()+" is in sync", func() bool {
			status := r.tryStatus().Cluster
			if status == nil || status.Alive != len(c.nodes)-1 {
				return false
			}
			return status.Lag == 0 && len(status.Unmatched) == 0
		})
	}
}

// TestIdleTrafficOfFiftyNodes measures what the nodes send, including Ethernet headers, after each has made a block.
func TestIdleTrafficOfFiftyNodes(t *testing.T) {
	testenv.Require(t, testenv.Long)
	const (
		nodes             = 50
		maxBytesPerSecond = 2000
	)
	runAlone(t)

	c := startCluster(t, clusterOptions{unusedHosts: nodes})
	for range nodes {
		c.addMember(noLogConfig)
	}
	c.addPermanentNeighbors()
	for _, r := range c.nodes {
		r.start()
		r.mustCtl("block", c.nextSource().String())
	}
	c.awaitInSync()
	time.Sleep(30 * time.Second) // the broadcasts about the joins end

	// Measure the rate of each node.
	var before, rates []uint64
	for _, r := range c.nodes {
		before = append(before, r.uplink().Statistics.TxBytes)
	}
	start := time.Now()
	time.Sleep(2 * time.Minute) // memberlist's push/pull interval at this size

	var sum uint64
	for i, r := range c.nodes {
		sent := r.uplink().Statistics.TxBytes - before[i]
		rates = append(rates, sent/uint64(time.Since(start).Seconds()))
		sum += rates[i]
	}
	average := sum / nodes
	t.Logf("a node sends %d bytes per second on average (%d to %d)", average, slices.Min(rates), slices.Max(rates))
	if average > maxBytesPerSecond {
		t.Errorf("an idle node sends %d bytes per second, want at most %d", average, maxBytesPerSecond)
	}

	c.runSubtest("ten starved nodes", func() { c.testStarvation(c.nodes[:10], c.nodes[10:], 0) })
}

// addPermanentNeighbors gives each node the MAC addresses of all nodes. By default, the kernel keeps only 1,024 dynamic
// ARP entries for all network namespaces together, which is too few for more than 32 nodes.
func (c *cluster) addPermanentNeighbors() {
	var links []*netlink.LinkAttrs
	for _, r := range c.nodes {
		links = append(links, r.uplink())
	}

	for i, r := range c.nodes {
		for j, peer := range links {
			neighbor := &netlink.Neigh{
				LinkIndex:    links[i].Index,
				State:        netlink.NUD_PERMANENT,
				IP:           lab.MXAddr4(j).AsSlice(),
				HardwareAddr: peer.HardwareAddr,
			}
			mustSucceed(c.t, r.host.Do(func() error { return netlink.NeighSet(neighbor) }))
		}
	}
}

// uplink returns the current attributes of the node's interface.
func (r *rig) uplink() *netlink.LinkAttrs {
	r.t.Helper()
	var link netlink.Link
	err := r.host.Do(func() (err error) {
		link, err = netlink.LinkByName("eth0")
		return err
	})
	mustSucceed(r.t, err)
	return link.Attrs()
}
