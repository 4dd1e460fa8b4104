//go:build linux

package e2e

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestClusterFollowsAddressChange changes the IP addresses of two running nodes. The node that detects its address
// rejoins with the new one. The node that has the old address in its config reports that until the address returns.
func TestClusterFollowsAddressChange(t *testing.T) {
	testenv.Require(t, testenv.Slow)

	// The third and fourth node will move to the addresses of two hosts that do not exist.
	oldDetected, newDetected := lab.MXAddr4(2), lab.MXAddr4(4)
	oldConfigured, newConfigured := lab.MXAddr4(3), lab.MXAddr4(5)

	c := startCluster(t, clusterOptions{nodes: 3, unusedHosts: 1})
	first := c.nodes[0]
	detected := c.nodes[2]
	configured := c.addNode(c.key, "  advertise: "+oldConfigured.String()+"\n", noLogConfig)
	c.startAll(configured)
	c.awaitMembership(c.nodes...)

	// The node that detects its address rejoins, and replicates in both directions.
	detected.replaceAddr(oldDetected, newDetected)
	configured.replaceAddr(oldConfigured, newConfigured)
	first.mustCtl("block", c.nextSource().String())
	detected.mustCtl("block", c.nextSource().String())
	c.eventually("the node advertises its new address", func() bool {
		status := detected.tryStatus().Cluster
		return status != nil && status.Addr == newDetected.String()+":7946"
	})
	if got := c.awaitConvergence(c.nodes[:3]...); len(got) != 2 {
		t.Errorf("after the address change, the nodes have %d entries, want 2", len(got))
	}

	// The other node warns until it has its configured address again.
	warns := func() bool {
		return slices.ContainsFunc(configured.status().Warnings, func(w string) bool {
			return strings.Contains(w, oldConfigured.String()+" is no longer an address of this host")
		})
	}
	c.eventually("the node reports that its configured address is gone", warns)
	configured.replaceAddr(newConfigured, oldConfigured)
	c.eventually("the warning is cleared", func() bool { return !warns() })
}

// replaceAddr replaces an IPv4 address of the node's interface with another one in the same subnet.
func (r *rig) replaceAddr(from, to netip.Addr) {
	r.t.Helper()
	err := r.host.Do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		list, err := netlink.AddrList(link, netlink.FAMILY_V4)
		if err != nil {
			return err
		}

		i := slices.IndexFunc(list, func(a netlink.Addr) bool { return a.IP.String() == from.String() })
		addr := list[i]
		if err := netlink.AddrDel(link, &addr); err != nil {
			return err
		}
		addr.IP = to.AsSlice()
		return netlink.AddrAdd(link, &addr)
	})
	if err != nil {
		r.t.Fatalf("replacing %s with %s: %v", from, to, err)
	}
}
