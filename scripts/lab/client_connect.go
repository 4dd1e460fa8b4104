//go:build linux

package lab

import (
	"context"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// ConnectTimesOut reports whether a connection attempt gets no response within d, neither a SYN-ACK nor a reset.
//
// It polls the socket itself. On a busy machine, a net.Dialer reports a timeout whenever its goroutine did not run
// before the deadline, even if the kernel has completed the handshake.
func ConnectTimesOut(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort, d time.Duration) bool {
	from = from.Unmap()
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())

	fd, err := h.openSocket(addressFamily(to.Addr()), unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)

	if from.IsValid() {
		local := sockaddr(netip.AddrPortFrom(from, 0))
		if err := unix.Bind(fd, local); err != nil {
			return false
		}
	}
	if err := unix.Connect(fd, sockaddr(to)); err != unix.EINPROGRESS { // the attempt has ended at once
		return false
	}

	// The socket becomes writable when the handshake succeeds or fails. Either one means that a response has arrived.
	const step = 100 * time.Millisecond // interval between checks of ctx
	for deadline := time.Now().Add(d); !contextEnded(ctx); {
		wait := min(max(time.Until(deadline), 0), step)
		timeout := unix.NsecToTimespec(wait.Nanoseconds())
		n, err := unix.Ppoll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, &timeout, nil)
		switch {
		case err == unix.EINTR: // poll again
		case err != nil || n > 0:
			return false
		case wait == 0: // the final poll, made after the deadline, found no response
			return true
		}
	}
	return false
}
