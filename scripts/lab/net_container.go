//go:build linux

package lab

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// This file attaches network namespaces to a mail host as Docker does: with a veth pair on a bridge, and with the host
// as their gateway. The caller adds the DNAT rules that publish ports.

const containerBridge = "docker0"

var (
	containerGateway4 = netip.MustParsePrefix("172.22.1.1/24")
	containerGateway6 = netip.MustParsePrefix("fd00:22::1/64")
)

// ContainerAddr4 returns the IPv4 address of the container with the number n, from 0 to 250.
func ContainerAddr4(n int) netip.Addr { return netip.AddrFrom4([4]byte{172, 22, 1, byte(2 + n)}) }

// ContainerAddr6 returns the IPv6 address of the container with the number n.
func ContainerAddr6(n int) netip.Addr { return netip.MustParseAddr(fmt.Sprintf("fd00:22::%x", 2+n)) }

func containerLink(n int) string { return "veth" + strconv.Itoa(n) }

// AttachContainer connects the host container to h's bridge, with the addresses of the container number n.
func (h *Host) AttachContainer(container *Host, n int) error {
	hasBridge := h.withLink(containerBridge, func(*netlink.Handle, netlink.Link) error { return nil }) == nil
	if !hasBridge {
		if err := h.addContainerBridge(); err != nil {
			return err
		}
	}

	if err := h.lab.Link(h, containerLink(n), container, "eth0"); err != nil {
		return err
	}

	return errors.Join(
		h.attachToBridge(containerLink(n), containerBridge),
		// Like Docker, derive the hardware address from the IP address, so that the host's neighbor entries stay valid.
		container.withLink("eth0", func(nl *netlink.Handle, eth netlink.Link) error {
			return nl.LinkSetHardwareAddr(eth, append([]byte{0x02, 0x42}, ContainerAddr4(n).AsSlice()...))
		}),
		container.AddAddr("eth0", netip.PrefixFrom(ContainerAddr4(n), containerGateway4.Bits())),
		container.AddAddr("eth0", netip.PrefixFrom(ContainerAddr6(n), containerGateway6.Bits())),
		container.AddRoute("eth0", netip.MustParsePrefix("0.0.0.0/0"), containerGateway4.Addr()),
		container.AddRoute("eth0", netip.MustParsePrefix("::/0"), containerGateway6.Addr()),
	)
}

// DetachContainer removes the interface of the container with the number n.
func (h *Host) DetachContainer(n int) error {
	return h.withLink(containerLink(n), (*netlink.Handle).LinkDel)
}

func (h *Host) addContainerBridge() error {
	if err := h.addBridge(containerBridge, []byte{0x02, 0x42, 0, 0, 0, 1}); err != nil {
		return fmt.Errorf("add the bridge %s: %w", containerBridge, err)
	}
	return errors.Join(
		h.AddAddr(containerBridge, containerGateway4),
		h.AddAddr(containerBridge, containerGateway6),
		h.setLinkUp(containerBridge),
		h.Sysctl("net/ipv4/ip_forward", "1"),
		h.Sysctl("net/ipv6/conf/all/forwarding", "1"),
	)
}

// ServiceHost returns a Host for the network namespace of a process that runs under s, such as a service with
// PrivateNetwork=yes. The pid argument is the process ID as systemd sees it.
func (s *Systemd) ServiceHost(name string, pid string) (*Host, error) {
	l := s.host.lab
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, ErrClosed
	}

	h := &Host{lab: l, name: name, path: filepath.Join(netnsDir, l.id+"-"+name)}
	source := fmt.Sprintf("/proc/%d/root/proc/%s/ns/net", s.cmd.Process.Pid, strings.TrimSpace(pid))
	ns, err := netns.GetFromPath(source)
	if err != nil {
		return nil, err
	}
	defer ns.Close()

	l.hosts = append(l.hosts, h)
	h.netlinkHandle, err = netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}

	// Mount the namespace on a file in /run/netns, where the other methods of Host expect it.
	return h, errors.Join(os.WriteFile(h.path, nil, 0o444), unix.Mount(source, h.path, "", unix.MS_BIND, ""))
}
