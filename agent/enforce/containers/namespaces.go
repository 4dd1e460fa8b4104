package containers

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/bpf"
)

// This file searches the network namespaces for containers. It queries only the kernel, and touches no file system of a
// container.
//
// A namespace is attached to the host if it is at the other end of one of the host's veth interfaces, or has a macvlan
// or ipvlan interface whose parent belongs to the host. Only root can set that up. Any user can create other
// namespaces, so those are ignored. The kernel refers to a namespace by a small ID that is valid only on this host.

// findAndCount returns the attached network namespaces that listen on a mail port or that other hosts can reach, and
// counts all attached ones in r.Attached and r.Visible. groups holds the processes of each namespace but the host's,
// and published is the result of dockerPorts. If ctx is done, it stops early.
func (r *Report) findAndCount(
	ctx context.Context, groups []*processGroup, published map[netip.Addr][]publishedPort, protected config.Ports,
) (found []*inspectedContainer, err error) {
	bridgesByID, err := attachedNamespaces()
	if err != nil {
		return nil, err
	}
	r.Attached = len(bridgesByID)

	// Reading conntrack is slow, so it is done only if a container has a listener.
	targets := sync.OnceValue(func() map[netip.AddrPort]uint16 {
		// Without conntrack, selectServers draws conclusions from the listeners.
		targets, _ := sessions.ForwardingTargets(protected.Candidates())
		return targets
	})
	for _, group := range vethsFirst(ctx, groups, bridgesByID) {
		if ctx.Err() != nil {
			break
		}
		c, err := inspectNamespace(group, bridgesByID)
		if errors.Is(err, errNotAttached) || isGone(err) {
			continue
		}
		if err != nil {
			return nil, err
		}

		r.Visible++
		if _, hasVeth := bridgesByID[c.NetnsID]; !hasVeth { // those with a veth were counted before the loop
			r.Attached++
		}
		if len(c.listeners) == 0 {
			continue
		}

		// Its mail ports are the protected ones, and those to which a protected port has been forwarded.
		for target, public := range targets() {
			if slices.Contains(c.addrs, target.Addr()) {
				c.Forwarded[target.Port()] = public
			}
		}
		for _, addr := range c.addrs {
			c.published = append(c.published, published[addr]...)
		}
		mailPorts := slices.AppendSeq(protected.Candidates(), maps.Keys(c.Forwarded))
		c.Ports = portsOf(onPorts(c.listeners, mailPorts))
		if len(c.Ports) > 0 || c.isReachable() {
			found = append(found, c)
		}
	}
	return found, nil
}

// vethsFirst moves the groups whose namespace has a veth to the host before the others. Any user can create namespaces
// without one, and those must not use up the time for the search.
func vethsFirst(ctx context.Context, groups []*processGroup, bridgesByID map[int][]int) []*processGroup {
	hasVeth := func(g *processGroup) bool {
		namespace, err := g.openNamespace()
		if err != nil {
			return false
		}
		defer namespace.Close()

		id, err := netlink.GetNetNsIdByFd(int(namespace.Fd()))
		_, found := bridgesByID[id]
		return err == nil && found
	}

	var first, rest []*processGroup
	for _, g := range groups {
		if len(first) < len(bridgesByID) && ctx.Err() == nil && hasVeth(g) {
			first = append(first, g)
		} else {
			rest = append(rest, g)
		}
	}
	return append(first, rest...)
}

// listVeths returns the veth interfaces whose peer is in another network namespace.
func listVeths() ([]netlink.Link, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("cannot list the interfaces: %w", err)
	}
	return filter(links, func(l netlink.Link) bool { return l.Type() == "veth" && l.Attrs().NetNsID >= 0 }), nil
}

// attachedNamespaces returns the IDs of the network namespaces that have a veth to this host. For each of its veths, a
// namespace has the index of the bridge to which that is connected, or noBridge.
//
// It omits a namespace through which this host reaches the Internet, and guests that are bridged to that uplink. They
// are hosts in their own right, not containers behind this one.
func attachedNamespaces() (map[int][]int, error) {
	var uplinks []int
	for _, anyPublicAddr := range []string{"1.0.0.0", "2400::"} {
		routes, _ := netlink.RouteGet(net.ParseIP(anyPublicAddr)) // fails if the host has no such route
		for _, r := range routes {
			uplinks = append(uplinks, r.LinkIndex)
		}
	}

	veths, err := listVeths()
	if err != nil {
		return nil, err
	}

	bridgesByID := map[int][]int{}
	for _, l := range veths {
		attrs := l.Attrs()
		isOnUplinkBridge := attrs.MasterIndex != noBridge && slices.Contains(uplinks, attrs.MasterIndex)
		if slices.Contains(uplinks, attrs.Index) || isOnUplinkBridge {
			continue
		}
		bridgesByID[attrs.NetNsID] = append(bridgesByID[attrs.NetNsID], attrs.MasterIndex)
	}
	return bridgesByID, nil
}

// noBridge is the MasterIndex of an interface that is not connected to a bridge.
const noBridge = 0

var errNotAttached = errors.New("the network namespace is not attached to this host")

// inspectNamespace returns the interfaces, addresses and listeners of a group's network namespace. It returns
// errNotAttached if that is not a container of this host.
func inspectNamespace(group *processGroup, bridgesByID map[int][]int) (*inspectedContainer, error) {
	namespace, err := group.openNamespace()
	if err != nil {
		return nil, err
	}
	defer namespace.Close()

	c := &inspectedContainer{group: group}
	c.Container = Container{
		Inode:     group.namespaceInode,
		Parents:   findParents(namespace),
		Forwarded: map[uint16]uint16{},
	}
	if c.hasParent() {
		// The filter needs an ID to find the container's listener, and without a veth the host may have none yet. The
		// value -1 lets the kernel choose. The call fails if the namespace already has an ID.
		_ = netlink.SetNetNsIdByFd(int(namespace.Fd()), -1)
	}

	c.NetnsID, err = netlink.GetNetNsIdByFd(int(namespace.Fd()))
	if err != nil {
		return nil, errNotAttached
	}
	bridges, hasVeth := bridgesByID[c.NetnsID]
	if !hasVeth && !c.hasParent() {
		return nil, errNotAttached
	}
	c.Bridges = slices.DeleteFunc(bridges, func(index int) bool { return index == noBridge })

	err = runInNamespace(namespace, func() (err error) {
		c.addrs = globalAddrs()
		if len(c.addrs) > 0 {
			c.Addr = c.addrs[0]
		}
		c.Gateways, _ = bpf.Gateways() // only a warning depends on them
		c.listeners, err = sessions.Listeners()
		return err
	})
	return c, err
}

// globalAddrs returns the global addresses of the calling thread's network namespace.
func globalAddrs() (list []netip.Addr) {
	addrs, _ := netlink.AddrList(nil, netlink.FAMILY_ALL) // an interrupted dump is repeated by the next inspection
	for _, addr := range addrs {
		ip, _ := netip.AddrFromSlice(addr.IP)
		if ip.IsGlobalUnicast() {
			list = append(list, ip.Unmap())
		}
	}
	return list
}

// runInNamespace calls f on a thread that has entered a network namespace, and returns its error. The thread is not the
// caller's, so f must not start goroutines that depend on the namespace.
func runInNamespace(namespace *os.File, f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // if the thread cannot return, it stays locked and ends with this goroutine
		home, err := os.Open(ownNamespacePath)
		if err != nil {
			done <- err
			return
		}
		defer home.Close()

		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("cannot enter the network namespace of a container: %w", err)
			return
		}

		err = f()
		if unix.Setns(int(home.Fd()), unix.CLONE_NEWNET) == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}
