package containers

import (
	"os"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf"
)

// This file handles containers on macvlan and ipvlan networks. Such a container has no interface in the host's
// namespace. Its packets arrive on an interface of the host, the parent, and the kernel passes them to the container
// after the parent's XDP and tc programs have run. The container is therefore protected if its parent is.

// hasParent reports whether the container is on a macvlan or ipvlan network.
func (c *Container) hasParent() bool { return len(c.Parents) > 0 }

// findParents returns the indexes of the host's interfaces on which a network namespace has a macvlan or ipvlan
// interface. It ignores errors, because any user can create a namespace, and that must not make an inspection fail.
func findParents(namespace *os.File) (parents []int) {
	host, err := os.Open(ownNamespacePath)
	if err != nil {
		return nil
	}
	defer host.Close()

	_ = runInNamespace(namespace, func() error {
		// Listing the interfaces makes the kernel assign an ID to the namespace of each parent, so it must come first.
		links, _ := netlink.LinkList()
		hostID, err := netlink.GetNetNsIdByFd(int(host.Fd()))
		if err != nil || hostID < 0 { // without an ID, no interface here refers to the host
			return err
		}

		for _, l := range links {
			isStacked := l.Type() == "macvlan" || l.Type() == "ipvlan"
			if isStacked && l.Attrs().NetNsID == hostID {
				parents = append(parents, l.Attrs().ParentIndex)
			}
		}
		return nil
	})

	slices.Sort(parents)
	return slices.Compact(parents)
}

// readMulticastLists returns the link-layer multicast addresses of the host's interfaces, with their reference counts.
// The Tracker compares them to notice a new container. A macvlan or ipvlan interface adds its addresses to its parent's
// list while it is up. If it was created inside the container, that is the only change that the host can observe.
func readMulticastLists() string {
	b, _ := os.ReadFile("/proc/thread-self/net/dev_mcast") // without it, only the periodic inspections remain
	return string(b)
}

// unprotectedInterfaces returns the names of the interfaces with the given indexes whose packets do not pass the
// filter. patterns is the config's list of protected interfaces.
func unprotectedInterfaces(indexes []int, patterns []string) (names []string) {
	protected, _ := bpf.ResolveInterfaces(patterns) // attaching the filter reports this error
	links, _ := netlink.LinkList()
	for _, l := range links {
		if slices.Contains(indexes, l.Attrs().Index) && !passesFilter(l, links, protected) {
			names = append(names, l.Attrs().Name)
		}
	}
	return names
}

// passesFilter reports whether dev, or an interface from which it gets its packets, is one of the protected interfaces.
// A VLAN device gets them from its parent, and a bond or bridge from its ports.
func passesFilter(dev netlink.Link, links []netlink.Link, protected []string) bool {
	attrs := dev.Attrs()
	if slices.Contains(protected, attrs.Name) {
		return true
	}
	return slices.ContainsFunc(links, func(lower netlink.Link) bool {
		// A negative NetNsID means that the VLAN device's parent is in this namespace.
		isParent := dev.Type() == "vlan" && attrs.NetNsID < 0 && lower.Attrs().Index == attrs.ParentIndex
		isPort := lower.Attrs().MasterIndex == attrs.Index
		return (isParent || isPort) && passesFilter(lower, links, protected)
	})
}
