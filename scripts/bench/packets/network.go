//go:build linux

package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file builds the path of the flood. Frames are written to a tap device of the router, whose XDP program redirects
// them into the veth. They thus reach the mail host's receive ring without socket buffers, as they would from a NIC.

const tapName = "flood0"

// prepareNIC must be called in the mail host's namespace.
func (s *site) prepareNIC() error {
	veth, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}

	// The name must be unique on the machine, because it identifies the receiving thread.
	name := fmt.Sprintf("p%06x", rand.N(1<<24))
	if err := netlink.LinkSetName(veth, name); err != nil {
		return err
	}
	s.nic, err = net.InterfaceByName(name)
	if err != nil {
		return err
	}
	return enableGRO(name)
}

// enableGRO gives a veth a receive ring even if it has no XDP program.
func enableGRO(name string) error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)

	type ethtoolValue struct{ command, data uint32 }
	var ifreq struct {
		name [unix.IFNAMSIZ]byte
		data *ethtoolValue
		_    [16]byte
	}
	copy(ifreq.name[:], name)
	ifreq.data = &ethtoolValue{unix.ETHTOOL_SGRO, 1}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(socket), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&ifreq)))
	if errno != 0 {
		return errno
	}
	return nil
}

// openTap must be called in the router's namespace.
func (s *site) openTap() (err error) {
	// Only a nonblocking write runs XDP before a socket buffer exists; see tun_can_build_skb in drivers/net/tun.c.
	s.tap, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	s.cleanups = append(s.cleanups, func() error { return unix.Close(s.tap) })

	ifreq, _ := unix.NewIfreq(tapName) // fails only for a long name
	ifreq.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(s.tap, unix.TUNSETIFF, ifreq); err != nil {
		return err
	}

	tap, tapErr := net.InterfaceByName(tapName)
	veth, vethErr := net.InterfaceByName("eth0")
	if err := errors.Join(tapErr, vethErr); err != nil {
		return err
	}
	redirect, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.XDP, Instructions: asm.Instructions{
		asm.Mov.Imm(asm.R1, int32(veth.Index)),
		asm.Mov.Imm(asm.R2, 0),
		asm.FnRedirect.Call(),
		asm.Return(),
	}})
	if err != nil {
		return err
	}
	defer redirect.Close()

	return errors.Join(
		s.attachXDP(s.router, tap, redirect),
		s.router.SetLinkState(tapName, true),
		addNeighbor(s.router, tap, lab.MX4, s.nic.HardwareAddr),
		addNeighbor(s.mx, s.nic, lab.Router4, veth.HardwareAddr))
}

// addNeighbor adds a permanent ARP entry, so that the loss of ARP packets does not decide the results.
func addNeighbor(h *lab.Host, dev *net.Interface, addr netip.Addr, mac net.HardwareAddr) error {
	entry := &netlink.Neigh{LinkIndex: dev.Index, IP: addr.AsSlice(), HardwareAddr: mac, State: netlink.NUD_PERMANENT}
	return h.Do(func() error { return netlink.NeighSet(entry) })
}

// attachXDP attaches a program in native mode until the site is closed.
func (s *site) attachXDP(h *lab.Host, dev *net.Interface, program *ebpf.Program) error {
	return h.Do(func() error {
		l, err := link.AttachXDP(link.XDPOptions{Program: program, Interface: dev.Index, Flags: link.XDPDriverMode})
		if err == nil {
			s.cleanups = append(s.cleanups, l.Close)
		}
		return err
	})
}

// send writes n frames of the traffic to the tap. Those that do not fit into the receive ring are lost.
func (s *site) send(t traffic, n int) error {
	for range n {
		s.frames++
		frame := t.frame(s.nic.HardwareAddr, t.randomSource(s.frames, s.sources))
		if _, err := unix.Write(s.tap, frame[:]); err != nil {
			return fmt.Errorf("write to the tap device: %w", err)
		}
	}
	return nil
}
