//go:build linux

package lab

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// unusedMAC is a hardware address that no host on the segment has.
var unusedMAC = net.HardwareAddr{0x02, 0, 0, 0, 0, 0x99}

// Partition separates two groups of mail hosts, given as indexes into MX. Packets between the groups are dropped
// silently, in both directions and for IPv4 and IPv6. Traffic to and from Net is not affected. Heal undoes the
// partition.
func (t *Topology) Partition(one, other []int) error {
	return t.forEachNeighbor(one, other, func(nl *netlink.Handle, n *netlink.Neigh) error {
		n.HardwareAddr, n.State = unusedMAC, netlink.NUD_PERMANENT
		return nl.NeighSet(n)
	})
}

// Heal removes a partition that was created by Partition.
func (t *Topology) Heal(one, other []int) error {
	return t.forEachNeighbor(one, other, func(nl *netlink.Handle, n *netlink.Neigh) error {
		if err := nl.NeighDel(n); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
		return nil
	})
}

// forEachNeighbor calls do for the neighbor table entries that each host in one group has for the hosts in the other.
func (t *Topology) forEachNeighbor(one, other []int, do func(*netlink.Handle, *netlink.Neigh) error) error {
	half := func(from, to []int) error {
		for _, i := range from {
			err := t.MX[i].withLink("eth0", func(nl *netlink.Handle, link netlink.Link) error {
				for _, j := range to {
					for family, ip := range map[int]net.IP{unix.AF_INET: MXAddr4(j).AsSlice(), unix.AF_INET6: MXAddr6(j).AsSlice()} {
						if err := do(nl, &netlink.Neigh{LinkIndex: link.Attrs().Index, Family: family, IP: ip}); err != nil {
							return fmt.Errorf("neighbour %s: %w", ip, err)
						}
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
	return errors.Join(half(one, other), half(other, one))
}
