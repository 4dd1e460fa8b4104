//go:build linux

package lab

import (
	"context"
	"encoding/binary"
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

const netnsDir = "/run/netns"

// These are the addresses of the standard topology. They are in documentation and benchmark ranges, because mxshield
// never blocks private addresses.
var (
	MX4         = netip.MustParseAddr("192.0.2.25")        // IPv4 address of the first mail host
	MX6         = netip.MustParseAddr("2001:db8:25::25")   // IPv6 address of the first mail host
	Router4     = netip.MustParseAddr("192.0.2.1")         // IPv4 default gateway of the mail hosts
	Router6     = netip.MustParseAddr("2001:db8:25::1")    // IPv6 default gateway of the mail hosts
	Legitimate4 = netip.MustParseAddr("203.0.113.10")      // IPv4 address of a legitimate sender
	Legitimate6 = netip.MustParseAddr("2001:db8:600d::10") // IPv6 address of a legitimate sender

	// These are the networks of attackers and legitimate senders. Clients in the namespace Topology.Net can bind to any
	// address in them.
	Attack4 = netip.MustParsePrefix("198.18.0.0/16")
	Attack6 = netip.MustParsePrefix("2001:db8:bad::/48")
	// Exim and Sendmail delay their greeting for clients in GreetDelay4, a subnet of the attackers' network.
	GreetDelay4 = netip.MustParsePrefix("198.18.77.0/24")
	Senders4    = netip.MustParsePrefix("203.0.113.0/24")
	Senders6    = netip.MustParsePrefix("2001:db8:600d::/48")
)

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

	full := l.id + "-" + name
	h := &Host{lab: l, name: name, path: filepath.Join(netnsDir, full)}
	if err := h.create(full); err != nil {
		return nil, errors.Join(fmt.Errorf("create namespace %s: %w", full, err), h.close())
	}
	l.hosts = append(l.hosts, h)
	return h, nil
}

func (h *Host) create(full string) error {
	if _, err := os.Lstat(h.path); err == nil {
		return errors.New("already exists")
	}

	err := withLockedThread(func() error {
		ns, err := netns.NewNamed(full)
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
		err := errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
		if err != nil {
			done <- fmt.Errorf("create mount namespace: %w", err)
			return
		}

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

// Dial opens a TCP connection from local to remote. If local is the zero Addr, the kernel chooses the source address.
func (h *Host) Dial(ctx context.Context, local netip.Addr, remote netip.AddrPort) (net.Conn, error) {
	d := net.Dialer{KeepAlive: -1}
	if local.IsValid() {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(local, 0))
	}

	var c net.Conn
	err := h.Do(func() (err error) {
		// With a single literal address, the dialer creates its socket on this goroutine, and therefore in the host's
		// namespace.
		c, err = d.DialContext(ctx, "tcp", remote.String())
		return err
	})
	return c, err
}

// Listen opens a TCP listener in the host's namespace.
func (h *Host) Listen(ctx context.Context, addr string) (net.Listener, error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(false)
	var ln net.Listener
	err := h.Do(func() (err error) {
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

// Topology is the standard lab network. The mail hosts share one Ethernet segment, and a single network namespace acts
// as their router and as all clients.
type Topology struct {
	// MX holds the mail hosts, named "mx" or "mx1", "mx2", and so on. Their addresses on eth0 count up from MX4 and
	// MX6.
	MX  []*Host
	Net *Host // namespace that acts as the router, the legitimate senders and the attackers
}

// StandardTopology creates a topology with a single mail host.
func (l *Lab) StandardTopology() (*Topology, error) { return l.Cluster(1) }

// Cluster creates a topology with n mail hosts (1 to 100). Host i, counted from 0, has the addresses MXAddr4(i) and
// MXAddr6(i) on eth0 and default routes through the router namespace, Topology.Net. A single mail host is connected to
// the router by a veth pair, and several share a bridge there.
func (l *Lab) Cluster(n int) (*Topology, error) {
	if n < 1 || n > 100 {
		return nil, fmt.Errorf("invalid cluster size %d: must be 1 to 100", n)
	}

	netHost, err := l.NewHost("net")
	if err != nil {
		return nil, err
	}
	top := &Topology{Net: netHost}

	for _, sysctl := range [][2]string{
		// IPv4 sockets can bind to any address of a local route (see AddLocalRoute), but IPv6 sockets also need this
		// setting.
		{"net/ipv6/ip_nonlocal_bind", "1"},
		// Allow more source ports and reuse them sooner, because the clients open thousands of short connections per
		// second.
		{"net/ipv4/ip_local_port_range", "1024 65535"},
		{"net/ipv4/tcp_tw_reuse", "1"},
	} {
		if err := netHost.Sysctl(sysctl[0], sysctl[1]); err != nil {
			return nil, err
		}
	}
	for _, p := range []netip.Prefix{Attack4, Attack6, Senders4, Senders6} {
		if err := netHost.AddLocalRoute(p); err != nil {
			return nil, err
		}
	}

	segment := "eth0"
	if n > 1 {
		segment = "br0"
		if err := netHost.addBridge(segment, nil); err != nil {
			return nil, fmt.Errorf("create bridge: %w", err)
		}
		if err := netHost.setLinkUp(segment); err != nil {
			return nil, err
		}
	}

	for i := range n {
		if err := l.addMX(top, i, n); err != nil {
			return nil, err
		}
	}
	return top, errors.Join(
		netHost.AddAddr(segment, netip.PrefixFrom(Router4, 24)),
		netHost.AddAddr(segment, netip.PrefixFrom(Router6, 64)))
}

// addMX adds mail host i of n to the topology.
func (l *Lab) addMX(t *Topology, i, n int) error {
	name := "mx"
	port := "eth0"
	if n > 1 {
		name = fmt.Sprintf("mx%d", i+1)
		port = fmt.Sprintf("mx%d", i+1)
	}

	mx, err := l.NewHost(name)
	if err != nil {
		return err
	}
	t.MX = append(t.MX, mx)

	if err := l.Link(mx, "eth0", t.Net, port); err != nil {
		return err
	}
	if n > 1 {
		if err := t.Net.attachToBridge(port, "br0"); err != nil {
			return fmt.Errorf("add interface to bridge: %w", err)
		}
	}

	err = errors.Join(
		mx.AddAddr("eth0", netip.PrefixFrom(MXAddr4(i), 24)),
		mx.AddAddr("eth0", netip.PrefixFrom(MXAddr6(i), 64)))
	if err != nil {
		return err
	}
	return errors.Join(
		mx.AddRoute("eth0", netip.MustParsePrefix("0.0.0.0/0"), Router4),
		mx.AddRoute("eth0", netip.MustParsePrefix("::/0"), Router6))
}

// MXAddr4 returns the IPv4 address of mail host i, counted from 0. The addresses start at MX4.
func MXAddr4(i int) netip.Addr { return addrAtOffset(MX4, i) }

// MXAddr6 returns the IPv6 address of mail host i, counted from 0. The addresses start at MX6.
func MXAddr6(i int) netip.Addr { return addrAtOffset(MX6, i) }

func addrAtOffset(a netip.Addr, i int) netip.Addr {
	for range i {
		a = a.Next()
	}
	return a
}

// Sources returns up to n attacker addresses from p, spread over as many networks as possible. For IPv4, it takes one
// address from each /24, then a second one from each, and so on. For IPv6, it takes ::1 of consecutive /64s.
func Sources(p netip.Prefix, n int) []netip.Addr {
	p = p.Masked()
	out := make([]netip.Addr, 0, n)

	if p.Addr().Is4() {
		first := binary.BigEndian.Uint32(p.Addr().AsSlice())
		nets := 1 << max(0, 24-p.Bits())
		for i := 0; len(out) < n; i++ {
			network := uint32(i % nets)
			host := uint32(i/nets) + 1
			var b [4]byte
			binary.BigEndian.PutUint32(b[:], first+network<<8+host)
			addr := netip.AddrFrom4(b)
			if host > 255 || !p.Contains(addr) {
				break
			}
			out = append(out, addr)
		}
		return out
	}

	b := p.Addr().As16()
	for i := range n {
		// Bytes 6 and 7 select the /64 within a /48.
		binary.BigEndian.PutUint16(b[6:], uint16(i))
		b[15] = 1
		addr := netip.AddrFrom16(b)
		if i < 1<<16 && p.Contains(addr) {
			out = append(out, addr)
		}
	}
	return out
}
