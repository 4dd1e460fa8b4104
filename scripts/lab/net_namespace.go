//go:build linux

package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// This file implements the lab's hosts as network namespaces, and configures their interfaces, addresses and routes. A
// namespace is a property of a thread. Host.Do therefore locks the goroutine to its thread and switches that thread for
// the duration of a call. A socket that is created meanwhile stays in the namespace, and any goroutine can use it.

const netnsDir = "/run/netns"

// Host is a simulated machine, implemented as a network namespace. Its loopback interface is up. Reverse-path filtering
// and duplicate address detection are disabled, so a new IPv6 address is usable immediately.
type Host struct {
	lab  *Lab
	name string
	path string

	// mu guards netlinkHandle, because a signal can trigger Lab.Close while the host is being set up.
	mu            sync.Mutex
	netlinkHandle *netlink.Handle // nil after the host is closed
}

// NewHost creates a host that has only a loopback interface. name must be short and unique within the lab.
func (l *Lab) NewHost(name string) (*Host, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, ErrClosed
	}

	netnsName := l.id + "-" + name
	h := &Host{lab: l, name: name, path: filepath.Join(netnsDir, netnsName)}
	if err := h.create(netnsName); err != nil {
		return nil, errors.Join(fmt.Errorf("create namespace %s: %w", netnsName, err), h.close())
	}
	l.hosts = append(l.hosts, h)
	return h, nil
}

// create creates and configures the namespace, under the name by which `ip netns` lists it.
func (h *Host) create(netnsName string) error {
	if _, err := os.Lstat(h.path); err == nil {
		return errors.New("already exists")
	}

	err := withLockedThread(func() error {
		ns, err := netns.NewNamed(netnsName)
		if err != nil {
			return err
		}
		defer ns.Close()
		h.netlinkHandle, err = netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
		return err
	})
	if err != nil {
		return err
	}

	// Set these sysctls before any interface is added, because new interfaces inherit the `default` values.
	for _, sysctl := range [][2]string{
		{"net/ipv4/conf/all/rp_filter", "0"},
		{"net/ipv4/conf/default/rp_filter", "0"},
		{"net/ipv6/conf/all/accept_dad", "0"},
		{"net/ipv6/conf/default/accept_dad", "0"},
		{"net/ipv6/conf/default/accept_ra", "0"},
	} {
		if err := h.Sysctl(sysctl[0], sysctl[1]); err != nil {
			return err
		}
	}
	return h.setLinkUp("lo")
}

// close removes the namespace. It also works on a partly created host.
func (h *Host) close() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.netlinkHandle != nil {
		h.netlinkHandle.Close()
		h.netlinkHandle = nil
	}
	return removeNetns(h.path)
}

// withLink calls fn with the host's netlink handle and the interface named ifname.
func (h *Host) withLink(ifname string, fn func(*netlink.Handle, netlink.Link) error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.netlinkHandle == nil {
		return ErrClosed
	}

	link, err := h.netlinkHandle.LinkByName(ifname)
	if err == nil {
		err = fn(h.netlinkHandle, link)
	}
	if err != nil {
		return fmt.Errorf("%s of %s: %w", ifname, h.name, err)
	}
	return nil
}

func removeNetns(path string) error {
	// EINVAL means that the file exists but nothing is mounted on it.
	err := unix.Unmount(path, unix.MNT_DETACH)
	if err != nil && err != unix.EINVAL && err != unix.ENOENT {
		return fmt.Errorf("unmount %s: %w", path, err)
	}

	err = os.Remove(path)
	if errors.Is(err, unix.EBUSY) {
		err = removeShadowedNetns(path)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// removeShadowedNetns removes a namespace file whose mount is hidden by another mount. The first `ip netns add` after
// boot bind-mounts /run/netns on itself (create_netns_dir in iproute2's ipnetns.c). Existing mounts are copied, and the
// originals stay underneath, unreachable by any path. The kernel refuses to unlink a file that is a mount point in the
// caller's mount namespace, but detaches mounts in other namespaces (vfs_unlink and detach_mounts in fs/namei.c). So a
// thread in a private mount namespace unmounts everything on the file and unlinks it, which removes the mounts in all
// namespaces.
func removeShadowedNetns(path string) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread and its mount namespace end with the goroutine
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			done <- fmt.Errorf("create mount namespace: %w", err)
			return
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			done <- fmt.Errorf("make the mounts private: %w", err)
			return
		}

		// Remove the mounts on the file. If it is still busy, uncover the directory underneath, and repeat there.
		for {
			for unix.Unmount(path, unix.MNT_DETACH) == nil {
			}
			err := os.Remove(path)
			if !errors.Is(err, unix.EBUSY) || unix.Unmount(netnsDir, unix.MNT_DETACH) != nil {
				done <- err
				return
			}
		}
	}()
	return <-done
}

// Name returns the host's short name, such as "mx".
func (h *Host) Name() string { return h.name }

// Netns returns the path of the network namespace, for use with `nsenter --net=` and setns.
func (h *Host) Netns() string { return h.path }

// withLockedThread runs fn with the calling goroutine locked to its thread, and then restores the thread's network
// namespace. If that fails, the thread stays locked, so the runtime discards it when the goroutine exits instead of
// running other goroutines in the wrong namespace.
func withLockedThread(fn func() error) error {
	runtime.LockOSThread()
	before, err := netns.Get()
	if err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("open this thread's namespace: %w", err)
	}

	defer func() {
		if netns.Set(before) == nil {
			runtime.UnlockOSThread()
		}
		_ = before.Close()
	}()
	return fn()
}

// Do runs fn on the calling goroutine inside the host's namespace. Sockets and child processes that fn creates stay in
// that namespace. Goroutines that fn starts run outside it.
func (h *Host) Do(fn func() error) error {
	return withLockedThread(func() error {
		ns, err := netns.GetFromPath(h.path)
		if err != nil {
			return fmt.Errorf("open %s: %w", h.path, err)
		}
		err = netns.Set(ns)
		_ = ns.Close()
		if err != nil {
			return fmt.Errorf("enter %s: %w", h.path, err)
		}
		return fn()
	})
}

// openSocket creates a socket in the host's namespace. Child processes do not inherit it.
func (h *Host) openSocket(family, socketType, protocol int) (fd int, err error) {
	err = h.Do(func() error {
		fd, err = unix.Socket(family, socketType|unix.SOCK_CLOEXEC, protocol)
		return err
	})
	return fd, err
}

// addressFamily returns the family of the sockets for an address.
func addressFamily(a netip.Addr) int {
	if a.Is6() {
		return unix.AF_INET6
	}
	return unix.AF_INET
}

// Dial opens a TCP connection from local to remote. If local is the zero Addr, the kernel chooses the source address.
func (h *Host) Dial(ctx context.Context, local netip.Addr, remote netip.AddrPort) (c net.Conn, err error) {
	d := net.Dialer{KeepAlive: -1}
	if local.IsValid() {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(local, 0))
	}

	err = h.Do(func() error {
		// With a single literal address, the dialer creates its socket on this goroutine, and therefore in the host's
		// namespace.
		c, err = d.DialContext(ctx, "tcp", remote.String())
		return err
	})
	return c, err
}

// Listen opens a TCP listener in the host's namespace.
func (h *Host) Listen(ctx context.Context, addr string) (ln net.Listener, err error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(false)
	err = h.Do(func() error {
		ln, err = lc.Listen(ctx, "tcp", addr)
		return err
	})
	return ln, err
}

// Command returns a command that runs in the host's network namespace with the machine's mounts. Unlike `ip netns
// exec`, nsenter does not remount /sys, so pins under /sys/fs/bpf stay visible. nsenter execs the program, so the
// child's PID is that of the program.
func (h *Host) Command(name string, args ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"--net=" + h.path, "--", name}, args...)...)
}

// Sysctl sets a kernel parameter, such as "net/ipv4/tcp_tw_reuse", in the host's namespace.
func (h *Host) Sysctl(key, value string) error {
	return h.Do(func() error {
		return os.WriteFile("/proc/sys/"+key, []byte(value), 0)
	})
}

// Link connects two hosts with a veth pair and brings both ends up.
func (l *Lab) Link(a *Host, aIf string, b *Host, bIf string) error {
	peer, err := netns.GetFromPath(b.path)
	if err != nil {
		return fmt.Errorf("open %s: %w", b.path, err)
	}
	defer peer.Close()

	// Create the pair inside the namespace, so that it never appears among the machine's own interfaces.
	err = a.withLink("lo", func(nl *netlink.Handle, _ netlink.Link) error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = aIf
		veth := netlink.NewVeth(attrs)
		veth.PeerName = bIf
		veth.PeerNamespace = netlink.NsFd(peer)
		return nl.LinkAdd(veth)
	})
	if err != nil {
		return fmt.Errorf("connect %s %s to %s %s: %w", a.name, aIf, b.name, bIf, err)
	}
	return errors.Join(a.setLinkUp(aIf), b.setLinkUp(bIf))
}

// addBridge creates a bridge. If hardwareAddr is nil, the kernel chooses one.
func (h *Host) addBridge(name string, hardwareAddr net.HardwareAddr) error {
	return h.withLink("lo", func(nl *netlink.Handle, _ netlink.Link) error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = name
		attrs.HardwareAddr = hardwareAddr
		return nl.LinkAdd(&netlink.Bridge{LinkAttrs: attrs})
	})
}

// attachToBridge makes the interface ifname a port of the named bridge.
func (h *Host) attachToBridge(ifname, bridgeName string) error {
	return h.withLink(ifname, func(nl *netlink.Handle, link netlink.Link) error {
		bridge, err := nl.LinkByName(bridgeName)
		if err != nil {
			return err
		}
		return nl.LinkSetMaster(link, bridge)
	})
}

func (h *Host) setLinkUp(ifname string) error {
	return h.withLink(ifname, (*netlink.Handle).LinkSetUp)
}

// SetLinkState brings an interface up or down.
func (h *Host) SetLinkState(ifname string, up bool) error {
	if up {
		return h.setLinkUp(ifname)
	}
	return h.withLink(ifname, (*netlink.Handle).LinkSetDown)
}

// AddAddr adds an address to an interface. The address is usable immediately.
func (h *Host) AddAddr(ifname string, p netip.Prefix) error {
	return h.withLink(ifname, func(nl *netlink.Handle, link netlink.Link) error {
		addr := &netlink.Addr{IPNet: ipNet(p)}
		if p.Addr().Is6() {
			addr.Flags = unix.IFA_F_NODAD
		}
		if err := nl.AddrAdd(link, addr); err != nil {
			return fmt.Errorf("add address %s: %w", p, err)
		}
		return nil
	})
}

// AddRoute adds a route to dst through the given gateway on the interface ifname. dst may be 0.0.0.0/0 or ::/0.
func (h *Host) AddRoute(ifname string, dst netip.Prefix, via netip.Addr) error {
	return h.withLink(ifname, func(nl *netlink.Handle, link netlink.Link) error {
		r := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: ipNet(dst), Gw: via.AsSlice()}
		if err := nl.RouteAdd(r); err != nil {
			return fmt.Errorf("route %s via %s: %w", dst, via, err)
		}
		return nil
	})
}

// AddLocalRoute makes every address in p local to the host with a single route, like `ip route add local P dev lo`.
func (h *Host) AddLocalRoute(p netip.Prefix) error {
	return h.withLink("lo", func(nl *netlink.Handle, lo netlink.Link) error {
		r := &netlink.Route{
			LinkIndex: lo.Attrs().Index,
			Dst:       ipNet(p),
			Type:      unix.RTN_LOCAL,
			Table:     unix.RT_TABLE_LOCAL,
			Scope:     netlink.SCOPE_HOST,
		}
		if err := nl.RouteAdd(r); err != nil {
			return fmt.Errorf("local route %s: %w", p, err)
		}
		return nil
	})
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
