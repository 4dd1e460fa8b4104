//go:build linux

package lab

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// unusedMAC is a hardware address that no host in the lab has, so packets that are sent to it are lost.
var unusedMAC = net.HardwareAddr{0x02, 0, 0, 0, 0, 0x99}

// Partition cuts the network between two groups of mail hosts, given as indexes into t.MX. Packets between the groups
// are dropped silently, in both directions and for IPv4 and IPv6. Traffic to and from the router and the clients is not
// affected. The Heal method undoes the partition.
func (t *Topology) Partition(one, other []int) error {
	// Give each host a permanent neighbor entry with a wrong hardware address for each host of the other group.
	return t.forEachNeighbor(one, other, func(nl *netlink.Handle, n *netlink.Neigh) error {
		n.HardwareAddr = unusedMAC
		n.State = netlink.NUD_PERMANENT
		return nl.NeighSet(n)
	})
}

// Heal reconnects two groups of mail hosts that the Partition method has separated.
func (t *Topology) Heal(one, other []int) error {
	return t.forEachNeighbor(one, other, func(nl *netlink.Handle, n *netlink.Neigh) error {
		if err := nl.NeighDel(n); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
		return nil
	})
}

// forEachNeighbor calls the callback for each neighbor table (ARP or NDP) entry that a host in either group has for a
// host in the opposite group.
func (t *Topology) forEachNeighbor(one, other []int, do func(*netlink.Handle, *netlink.Neigh) error) error {
	return errors.Join(t.forEachEntry(one, other, do), t.forEachEntry(other, one, do))
}

// forEachEntry calls the callback for the IPv4 and IPv6 entries that the hosts in from have for the hosts in to.
func (t *Topology) forEachEntry(from, to []int, do func(*netlink.Handle, *netlink.Neigh) error) error {
	var entries []netlink.Neigh
	for _, i := range to {
		entries = append(entries,
			netlink.Neigh{Family: unix.AF_INET, IP: MXAddr4(i).AsSlice()},
			netlink.Neigh{Family: unix.AF_INET6, IP: MXAddr6(i).AsSlice()})
	}

	for _, i := range from {
		err := t.MX[i].withLink("eth0", func(nl *netlink.Handle, link netlink.Link) error {
			for _, entry := range entries {
				entry.LinkIndex = link.Attrs().Index
				if err := do(nl, &entry); err != nil {
					return fmt.Errorf("change the neighbor entry for %s: %w", entry.IP, err)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
