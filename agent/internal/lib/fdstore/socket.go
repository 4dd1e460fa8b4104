package fdstore

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// socket is what *net.TCPListener and *net.UDPConn have in common.
type socket interface {
	syscall.Conn
	File() (*os.File, error)
	Close() error
}

// kept is a socket that stays open. Who serves it gets a duplicate, which may be closed.
type kept struct {
	socket
	network string // tcp or udp
	at      netip.AddrPort
	both    bool   // it accepts both IPv4 and IPv6
	name    string // systemd's name for it
}

// serves reports whether package net would have opened a socket like this one.
func (k *kept) serves(network string, at netip.AddrPort) bool {
	if network[:len("tcp")] != k.network || at.Port() != k.at.Port() {
		return false
	}
	want, have := at.Addr().Unmap(), k.at.Addr()
	if want.IsUnspecified() && have.IsUnspecified() {
		return k.both || want.Is4() == have.Is4()
	}
	return want == have
}

func (k *kept) servesAddr(a net.Addr) bool {
	at, err := netip.ParseAddrPort(a.String())
	return err == nil && k.serves(a.Network(), at)
}

// duplicate returns another descriptor of the same socket.
func duplicate(k *kept) (socket, error) {
	f, err := k.File()
	if err != nil {
		return nil, err
	}
	d, err := examine(f)
	if err != nil {
		return nil, err
	}
	return d.socket, nil
}

// examine finds out whether f is a socket that listens by TCP or UDP, and on which address. It closes f.
func examine(f *os.File) (*kept, error) {
	defer f.Close()
	fd := int(f.Fd())
	get := func(level, option int) int {
		n, err := unix.GetsockoptInt(fd, level, option)
		if err != nil {
			return -1
		}
		return n
	}
	k := &kept{both: get(unix.IPPROTO_IPV6, unix.IPV6_V6ONLY) == 0}
	switch get(unix.SOL_SOCKET, unix.SO_PROTOCOL) {
	case unix.IPPROTO_TCP, unix.IPPROTO_MPTCP: // Go listens by MPTCP if the kernel supports it
		if get(unix.SOL_SOCKET, unix.SO_ACCEPTCONN) != 1 {
			return nil, errors.New("the TCP socket does not listen")
		}
		l, err := net.FileListener(f)
		if err != nil {
			return nil, fmt.Errorf("take the TCP socket: %w", err)
		}
		k.socket, k.network, k.at = l.(*net.TCPListener), "tcp", l.Addr().(*net.TCPAddr).AddrPort()
	case unix.IPPROTO_UDP:
		if _, err := unix.Getpeername(fd); err == nil {
			return nil, errors.New("the UDP socket is connected")
		}
		// systemd sets SO_REUSEADDR on every socket of a .socket unit. With UDP, any user who sets it too could bind the same
		// port and get the datagrams (socket(7); udp_lib_lport_inuse in the kernel).
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 0); err != nil {
			return nil, fmt.Errorf("keep others off the UDP port: %w", err)
		}
		c, err := net.FilePacketConn(f)
		if err != nil {
			return nil, fmt.Errorf("take the UDP socket: %w", err)
		}
		k.socket, k.network, k.at = c.(*net.UDPConn), "udp", c.LocalAddr().(*net.UDPAddr).AddrPort()
	default:
		return nil, errors.New("it is no TCP or UDP socket")
	}
	k.at = netip.AddrPortFrom(k.at.Addr().Unmap(), k.at.Port())
	return k, nil
}
