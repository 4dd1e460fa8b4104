package iface

import (
	"slices"

	"github.com/vishvananda/netlink"
)

// This file describes how devices are stacked, which decides where to attach. A device that the config names is
// always used. Otherwise these rules apply:
//
//   - Bond or team: attach to the bond. Its program sees the packets of all ports, even as ports are added and
//     removed. The kernel rejects a native program on a port if the bond has one. "auto" finds the bond by its
//     default route, and a glob that matches both selects only the bond.
//   - Bridge: attach to the bridge. Its ports also carry packets of other machines, whose mail must not be dropped.
//     A bridge has no native XDP.
//   - VLAN device: it has no native XDP, but its parent often does. The program parses VLAN tags, so "auto" attaches
//     to the parent, which also protects the other VLANs. It does so only if all packets that arrive at the parent
//     are for this host. Otherwise, or if the driver has no native XDP, it uses tcx or clsact on the VLAN device.

// BondOf returns the bond or team of which dev is a port, or nil.
func (l List) BondOf(dev netlink.Link) netlink.Link {
	master := l.ByIndex(dev.Attrs().MasterIndex)
	if master != nil && (master.Type() == "bond" || master.Type() == "team") {
		return master
	}
	return nil
}

// VLANParent returns the device beneath a VLAN device, following up to two tags. It returns nil if dev is not a VLAN
// device, or if the parent may receive packets for other hosts: it is a bridge port, or a device stacked on it belongs
// to a bridge, a bond or a container.
func (l List) VLANParent(dev netlink.Link) netlink.Link {
	for range 2 {
		if !isLocalVLAN(dev) {
			return nil
		}
		parent := l.ByIndex(dev.Attrs().ParentIndex)
		if parent == nil || !l.carriesOnlyLocalVLANs(parent) {
			return nil
		}

		if parent.Type() != "vlan" {
			return parent
		}
		dev = parent
	}
	return nil // more VLAN tags than the BPF program parses
}

// isLocalVLAN reports whether dev is a VLAN device that is not a port of a bridge or a bond.
func isLocalVLAN(dev netlink.Link) bool { return dev.Type() == "vlan" && dev.Attrs().MasterIndex == 0 }

// carriesOnlyLocalVLANs reports whether all packets that arrive at parent are for this host. It must not be a port of a
// bridge or a bond, and every device that is stacked on it must be a local VLAN device.
func (l List) carriesOnlyLocalVLANs(parent netlink.Link) bool {
	if parent.Attrs().MasterIndex != 0 {
		return false
	}
	return !slices.ContainsFunc(l, func(other netlink.Link) bool {
		// The ParentIndex of a veth is the other end of the pair rather than an underlying device.
		isStacked := other.Attrs().ParentIndex == parent.Attrs().Index && other.Type() != "veth"
		return isStacked && !isLocalVLAN(other)
	})
}
