package bpf

import (
	"slices"

	"github.com/vishvananda/netlink"
)

// Which device to attach to if one is built on others. If the config names a device, that is taken. Otherwise:
//
//   - Bond or team: the bond. Its program sees the packets of all ports, and ports may come and go. The kernel refuses a native
//     program on a port if the bond has one. auto finds the bond by its default route. A glob that matches both takes the bond only.
//   - Bridge: the bridge. Its ports also carry the packets of other machines, whose mail is not ours to drop. A bridge has no
//     native XDP.
//   - VLAN device: it has no native XDP, but the device under it often has. The program reads VLAN tags, so auto attaches to the
//     device under it. That shields the other VLANs, too. auto does so only if all packets that come in there are for this host.
//     Otherwise, or if that driver has no native XDP, it attaches to the VLAN device, by tcx or clsact.

func byIndex(links []netlink.Link, index int) netlink.Link {
	if index == 0 {
		return nil
	}
	i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Index == index })
	if i < 0 {
		return nil
	}
	return links[i]
}

func byLinkName(links []netlink.Link, name string) netlink.Link {
	i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Name == name })
	if i < 0 {
		return nil
	}
	return links[i]
}

// bondOf returns the bond or team that dev is a port of, nil if there is none.
func bondOf(links []netlink.Link, dev netlink.Link) netlink.Link {
	master := byIndex(links, dev.Attrs().MasterIndex)
	if master != nil && (master.Type() == "bond" || master.Type() == "team") {
		return master
	}
	return nil
}

// underVLAN returns the device under a VLAN device, or under both if there are two tags. It returns nil if dev is no
// VLAN device. It also returns nil if packets may come in there that are not for this host: the device is a port of a
// bridge, or one of the devices built on it belongs to a bridge, a bond or a container.
func underVLAN(links []netlink.Link, dev netlink.Link) netlink.Link {
	for range 2 {
		if dev.Type() != "vlan" {
			break
		}
		a := dev.Attrs()
		if a.MasterIndex != 0 || a.NetNsID >= 0 && byIndex(links, a.ParentIndex) == nil {
			return nil
		}
		under := byIndex(links, a.ParentIndex)
		if under == nil || under.Attrs().MasterIndex != 0 {
			return nil
		}
		for _, other := range links {
			o := other.Attrs()
			// A veth has its peer as its parent, and is not built on it.
			if o.ParentIndex != under.Attrs().Index || other.Type() == "veth" {
				continue
			}
			if other.Type() != "vlan" || o.MasterIndex != 0 {
				return nil
			}
		}
		dev = under
		if dev.Type() != "vlan" {
			return dev
		}
	}
	return nil // no VLAN device, or more tags than the program reads
}

// nativeUnder returns the device under a VLAN device if auto should try native XDP there, else nil.
func nativeUnder(links []netlink.Link, dev netlink.Link, auto bool, attach Mode) netlink.Link {
	if !auto || attach != Auto && attach != Native {
		return nil
	}
	under := underVLAN(links, dev)
	if under == nil || attach == Auto && againstNative(under) != "" {
		return nil
	}
	return under
}
