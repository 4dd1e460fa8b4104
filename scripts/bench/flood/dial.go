//go:build linux

package main

import (
	"context"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

// dial opens a TCP connection from a host of the lab. Unlike Host.Dial, it does not occupy a thread while it waits,
// which matters when the SYNs of thousands of clients are dropped.
func dial(ctx context.Context, h *lab.Host, from netip.Addr, to netip.AddrPort,
	timeout time.Duration) (net.Conn, error) {
	family := unix.AF_INET6
	if from.Is4() {
		family = unix.AF_INET
	}

	// Only the socket must be created in the host's network namespace. It stays there, whichever thread uses it.
	var fd int
	err := h.Do(func() (err error) {
		fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	file := os.NewFile(uintptr(fd), "tcp")
	defer file.Close()

	if err := unix.Bind(fd, sockaddr(netip.AddrPortFrom(from, 0))); err != nil {
		return nil, os.NewSyscallError("bind", err)
	}
	raw, err := file.SyscallConn()
	if err != nil {
		return nil, err
	}

	// When ctx ends, a write deadline in the past interrupts the wait for the handshake.
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = file.SetWriteDeadline(time.Now()) })

	// The first call of connect starts the handshake. raw.Write calls the function again when the socket is writable,
	// and connect then returns the result, or EALREADY if there is none yet.
	var connectErr error
	err = raw.Write(func(fd uintptr) (done bool) {
		connectErr = unix.Connect(int(fd), sockaddr(to))
		return connectErr != unix.EINPROGRESS && connectErr != unix.EALREADY
	})
	if err != nil {
		return nil, err
	}
	if connectErr != nil {
		return nil, os.NewSyscallError("connect", connectErr)
	}

	conn, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}
	_ = conn.(*net.TCPConn).SetKeepAlive(false) // MTAs do not send keepalive probes within minutes
	return conn, nil
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}
