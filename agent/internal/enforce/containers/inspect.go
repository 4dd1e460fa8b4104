package containers

import (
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

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

const (
	// filesPerContainer counts a pidfd and the files for sessions.NewNamespace.
	filesPerContainer = 1 + sessions.NamespaceFiles
	// maxContainers keeps the files within the 253 that one message can pass (SCM_MAX_FD in unix(7)).
	maxContainers = 40
)

// A Report is the result of Inspect.
type Report struct {
	Containers []Container // containers that listen on a mail port
	Attached   int         // number of network namespaces that are attached to the host
	Visible    int         // number of those in which a process could be seen
	// HostServes reports whether a mail server, rather than a container runtime, listens on an MX port of the host.
	HostServes bool
	// HostForwards reports whether a container runtime listens there, so that some container has published the port.
	HostForwards bool
	// Confined reports whether the caller is itself in a container and cannot see the host's processes.
	Confined bool
	// HostPostfix is the configuration of that server if it is Postfix, which may be in a container with host networking.
	HostPostfix   *mtaconf.Snapshot
	HostReadError string // why that configuration is unreadable
	// Unprotected maps the address of a container to its SMTP ports that the config does not list. The zero address
	// stands for the host.
	Unprotected map[netip.Addr][]uint16
}

// A Container is a network namespace in which a process listens on a mail port.
type Container struct {
	Inode   uint64     // identifies the namespace
	NetnsID int        // ID of the namespace, as seen from the host
	Bridges []int      // indexes of the bridges to which it is attached
	Parents []int      // indexes of the host's interfaces on which it has a macvlan or ipvlan interface
	IsProxy bool       // whether nginx or HAProxy holds one of its listening sockets
	Addr    netip.Addr // first global address
	Ports   []uint16   // mail ports on which it listens, before translation
	// Forwarded maps a port in the container to the protected port from which a connection was recently forwarded.
	Forwarded map[uint16]uint16
	Postfix   *mtaconf.Snapshot // nil if the container runs no Postfix or its configuration is unreadable
	ReadError string            // why the configuration of its Postfix is unreadable
}

// Inspect finds the containers that listen on a mail port. It returns filesPerContainer open files for each. It needs
// CAP_SYS_ADMIN and CAP_SYS_PTRACE.
func Inspect(cfg *config.Config) (r Report, files []*os.File, err error) {
	bridgesByID, err := attachedNamespaces()
	if err != nil {
		return r, nil, err
	}
	host, others, err := listProcesses()
	if err != nil {
		return r, nil, err
	}
	all, err := sessions.Listeners()
	if err != nil {
		return r, nil, err
	}
	listeners := onPorts(all, cfg.MXPorts)
	r.HostForwards = host.hasOwner(portForwarders, listeners)
	r.HostServes, r.Confined = len(listeners) > 0 && !r.HostForwards, isConfined()
	r.HostPostfix, r.HostReadError = host.readPostfixConfig(listeners)
	r.addUnprotected(netip.Addr{}, host.unprotectedSMTPPorts(all, cfg))
	r.Attached = len(bridgesByID)
	published := host.dockerPorts(unprotectedListeners(all, cfg))
	targets := sync.OnceValue(func() map[netip.AddrPort]uint16 {
		// Without conntrack, selectServers draws conclusions from the listeners.
		targets, _ := sessions.ForwardingTargets(cfg.CandidatePorts())
		return targets
	})
	for _, group := range others {
		c, more, err := inspectNamespace(group, bridgesByID, cfg, targets)
		switch {
		case errors.Is(err, errNotAttached), errors.Is(err, os.ErrNotExist), errors.Is(err, unix.ESRCH):
			continue
		case err != nil:
			closeFiles(files)
			return Report{}, nil, err
		}
		r.Visible++
		if _, hasVeth := bridgesByID[c.NetnsID]; !hasVeth {
			r.Attached++
		}
		r.addUnprotectedOf(&c, published, cfg)
		if len(c.Ports) == 0 || len(r.Containers) == maxContainers {
			closeFiles(more)
			continue
		}
		r.Containers, files = append(r.Containers, c.Container), append(files, more...)
	}
	return r, files, nil
}

// portForwarders lists the programs that listen on a published port of the host on behalf of a container.
var portForwarders = []string{"docker-proxy", "dockerd", "conmon", "kube-proxy"}

// listVeths returns the veth interfaces whose peer is in another network namespace.
func listVeths() ([]netlink.Link, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("cannot list the interfaces: %w", err)
	}
	return slices.DeleteFunc(links, func(l netlink.Link) bool { return l.Type() != "veth" || l.Attrs().NetNsID < 0 }), nil
}

// attachedNamespaces returns the IDs of the network namespaces behind this host, each with the indexes of its bridges.
// It omits those on the way to the Internet, and guests that are bridged to that network: they are hosts in their own right.
func attachedNamespaces() (map[int][]int, error) {
	var uplinks []int
	for _, anyPublicAddr := range []string{"1.0.0.0", "2400::"} {
		routes, _ := netlink.RouteGet(net.ParseIP(anyPublicAddr)) // fails if the host has no such route
		for _, r := range routes {
			uplinks = append(uplinks, r.LinkIndex)
		}
	}
	veths, err := listVeths()
	bridgesByID := map[int][]int{}
	for _, l := range veths {
		if a := l.Attrs(); !slices.Contains(uplinks, a.Index) && (a.MasterIndex == 0 || !slices.Contains(uplinks, a.MasterIndex)) {
			bridgesByID[a.NetNsID] = append(bridgesByID[a.NetNsID], a.MasterIndex)
		}
	}
	return bridgesByID, err
}

var errNotAttached = errors.New("the network namespace is not attached to this host")

// An inspectedContainer is a Container with the details that only Inspect needs.
type inspectedContainer struct {
	Container
	addrs          []netip.Addr // all global addresses
	otherSMTPPorts []uint16     // SMTP ports on which it listens and that the config does not list
}

// inspectNamespace describes the network namespace of a group of processes, and opens its files.
func inspectNamespace(
	group *processGroup, bridgesByID map[int][]int, cfg *config.Config, targets func() map[netip.AddrPort]uint16,
) (c inspectedContainer, files []*os.File, err error) {
	namespace, pidfd, err := group.open()
	if err != nil {
		return c, nil, err
	}
	defer namespace.Close()
	files = append(files, pidfd)
	defer func() {
		if err != nil {
			closeFiles(files)
		}
	}()
	c.Container = Container{Inode: group.namespaceInode, Parents: findParents(namespace), Forwarded: map[uint16]uint16{}}
	if len(c.Parents) > 0 {
		// The filter needs an ID to find the container's listener, and without a veth the host may have none yet. The
		// value -1 lets the kernel choose. The call fails if the namespace already has an ID.
		_ = netlink.SetNetNsIdByFd(int(namespace.Fd()), -1)
	}
	c.NetnsID, err = netlink.GetNetNsIdByFd(int(namespace.Fd()))
	bridges, hasVeth := bridgesByID[c.NetnsID]
	if err != nil || !hasVeth && len(c.Parents) == 0 {
		return c, files, errNotAttached
	}
	c.Bridges = slices.DeleteFunc(bridges, func(index int) bool { return index == 0 })
	var all []sessions.Listener
	err = runInNamespace(namespace, func() error {
		c.addrs = globalAddrs()
		var err error
		if all, err = sessions.Listeners(); err != nil {
			return err
		}
		more, err := sessions.OpenNamespaceFiles()
		files = append(files, more...)
		return err
	})
	if err != nil {
		return c, files, err
	}
	if len(c.addrs) > 0 {
		c.Addr = c.addrs[0]
	}
	for target, public := range targets() {
		if slices.Contains(c.addrs, target.Addr()) {
			c.Forwarded[target.Port()] = public
		}
	}
	listeners := onPorts(all, slices.AppendSeq(cfg.CandidatePorts(), maps.Keys(c.Forwarded)))
	c.Ports = portsOf(listeners)
	c.IsProxy = group.hasOwner([]string{"nginx", "haproxy"}, listeners)
	c.Postfix, c.ReadError = group.readPostfixConfig(listeners)
	c.otherSMTPPorts = group.unprotectedSMTPPorts(all, cfg)
	return c, files, nil
}

// globalAddrs returns the global addresses of the calling thread's network namespace.
func globalAddrs() (list []netip.Addr) {
	addrs, _ := netlink.AddrList(nil, netlink.FAMILY_ALL) // an interrupted dump is repeated by the next inspection
	for _, x := range addrs {
		a, _ := netip.AddrFromSlice(x.IP)
		if a.IsGlobalUnicast() {
			list = append(list, a.Unmap())
		}
	}
	return list
}

// runInNamespace calls f on a thread that has entered a network namespace.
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
		if err = f(); unix.Setns(int(home.Fd()), unix.CLONE_NEWNET) == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}
