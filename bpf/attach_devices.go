package bpf

import (
	"slices"

	"github.com/vishvananda/netlink"
)

// This file selects the device to attach to when devices are stacked. A device that the config names is always used.
// Otherwise these rules apply:
//
//   - Bond or team: attach to the bond. Its program sees the packets of all ports, even as ports are added and
//     removed. The kernel rejects a native program on a port if the bond has one. "auto" finds the bond by its
//     default route, and a glob that matches both selects only the bond.
//   - Bridge: attach to the bridge. Its ports also carry packets of other machines, whose mail must not be dropped.
//     A bridge has no native XDP.
//   - VLAN device: it has no native XDP, but its parent often does. The program parses VLAN tags, so "auto" attaches
//     to the parent, which also protects the other VLANs. It does so only if all packets that arrive at the parent
//     are for this host. Otherwise, or if the driver has no native XDP, it uses tcx or clsact on the VLAN device.

func linkByIndex(links []netlink.Link, index int) netlink.Link {
	if index == 0 {
		return nil
	}
	i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Index == index })
	if i < 0 {
		return nil
	}
	return links[i]
}

func linkByName(links []netlink.Link, name string) netlink.Link {
	i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Name == name })
	if i < 0 {
		return nil
	}
	return links[i]
}

// bondOf returns the bond or team of which dev is a port, or nil.
func bondOf(links []netlink.Link, dev netlink.Link) netlink.Link {
	master := linkByIndex(links, dev.Attrs().MasterIndex)
	if master != nil && (master.Type() == "bond" || master.Type() == "team") {
		return master
	}
	return nil
}

// vlanParent returns the device beneath a VLAN device, following up to two tags. It returns nil if dev is not a VLAN
// device, or if the parent may receive packets for other hosts: it is a bridge port, or a device stacked on it belongs
// to a bridge, a bond or a container.
func vlanParent(links []netlink.Link, dev netlink.Link) netlink.Link {
	for range 2 {
		if dev.Type() != "vlan" {
			break
		}
		a := dev.Attrs()
		if a.MasterIndex != 0 || a.NetNsID >= 0 && linkByIndex(links, a.ParentIndex) == nil {
			return nil
		}
		parent := linkByIndex(links, a.ParentIndex)
		if parent == nil || parent.Attrs().MasterIndex != 0 {
			return nil
		}
		for _, other := range links {
			o := other.Attrs()
			// Skip veth devices, whose ParentIndex is the other end of the pair rather than an underlying device.
			if o.ParentIndex != parent.Attrs().Index || other.Type() == "veth" {
				continue
			}
			if other.Type() != "vlan" || o.MasterIndex != 0 {
				return nil
			}
		}
		dev = parent
		if dev.Type() != "vlan" {
			return dev
		}
	}
	return nil // not a VLAN device, or more VLAN tags than the BPF program parses
}

// nativeVLANParent returns the parent of a VLAN device if native XDP should be tried on it, or nil.
func nativeVLANParent(links []netlink.Link, dev netlink.Link, auto bool, attach Mode) netlink.Link {
	if !auto || attach != Auto && attach != Native {
		return nil
	}
	parent := vlanParent(links, dev)
	if parent == nil || attach == Auto && nativeDrawback(parent) != "" {
		return nil
	}
	return parent
}
