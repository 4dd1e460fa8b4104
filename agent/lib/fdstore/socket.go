package fdstore

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// socket is what *net.TCPListener and *net.UDPConn have in common.
type socket interface {
	syscall.Conn
	File() (*os.File, error)
	Close() error
}

// heldSocket is a listening socket that this package keeps open. Servers get a duplicate, which they may close.
type heldSocket struct {
	socket
	network   string // tcp or udp
	addr      netip.AddrPort
	dualStack bool   // the socket accepts both IPv4 and IPv6
	name      string // name of the socket in systemd
}

// matches reports whether s can be used in place of a new socket for the given address and network, such as "tcp" or
// "udp4".
func (s *heldSocket) matches(network string, at netip.AddrPort) bool {
	if !strings.HasPrefix(network, s.network) || at.Port() != s.addr.Port() {
		return false
	}

	want := at.Addr().Unmap()
	have := s.addr.Addr()
	if want.IsUnspecified() && have.IsUnspecified() {
		return s.dualStack || want.Is4() == have.Is4()
	}
	return want == have
}

func (s *heldSocket) matchesAddr(a net.Addr) bool {
	at, err := netip.ParseAddrPort(a.String())
	return err == nil && s.matches(a.Network(), at)
}

// duplicate opens a new file descriptor for the same socket.
func duplicate(s socket) (*heldSocket, error) {
	f, err := s.File()
	if err != nil {
		return nil, err
	}
	return socketFromFile(f)
}

// socketFromFile checks that f is a listening TCP socket or an unconnected UDP socket, and returns it with its address.
// It closes f.
func socketFromFile(f *os.File) (*heldSocket, error) {
	defer f.Close()
	fd := int(f.Fd())
	sockopt := func(level, option int) int {
		n, err := unix.GetsockoptInt(fd, level, option)
		if err != nil {
			return -1 // equals none of the values that are tested below
		}
		return n
	}

	held := &heldSocket{dualStack: sockopt(unix.IPPROTO_IPV6, unix.IPV6_V6ONLY) == 0}
	switch sockopt(unix.SOL_SOCKET, unix.SO_PROTOCOL) {
	case unix.IPPROTO_TCP, unix.IPPROTO_MPTCP: // Go listens with MPTCP if the kernel supports it
		if sockopt(unix.SOL_SOCKET, unix.SO_ACCEPTCONN) != 1 {
			return nil, errors.New("the TCP socket is not listening")
		}
		listener, err := net.FileListener(f)
		if err != nil {
			return nil, fmt.Errorf("cannot use the TCP socket: %w", err)
		}
		held.socket = listener.(*net.TCPListener)
		held.network = "tcp"
		held.addr = listener.Addr().(*net.TCPAddr).AddrPort()

	case unix.IPPROTO_UDP:
		if _, err := unix.Getpeername(fd); err == nil {
			return nil, errors.New("the UDP socket is connected")
		}

		// systemd sets SO_REUSEADDR on every socket of a .socket unit. With UDP, any user that also sets it could bind
		// the same port and receive the datagrams (socket(7); udp_lib_lport_inuse in the kernel).
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 0); err != nil {
			return nil, fmt.Errorf("cannot clear SO_REUSEADDR on the UDP socket: %w", err)
		}

		conn, err := net.FilePacketConn(f)
		if err != nil {
			return nil, fmt.Errorf("cannot use the UDP socket: %w", err)
		}
		held.socket = conn.(*net.UDPConn)
		held.network = "udp"
		held.addr = conn.LocalAddr().(*net.UDPAddr).AddrPort()

	default:
		return nil, errors.New("not a TCP or UDP socket")
	}

	held.addr = netip.AddrPortFrom(held.addr.Addr().Unmap(), held.addr.Port())
	return held, nil
}
