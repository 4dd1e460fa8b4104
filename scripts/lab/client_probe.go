//go:build linux

package lab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Probe records one TCP connection attempt and when it got a response. A reset also counts as a response, because it
// shows that the SYN was not dropped.
type Probe struct {
	Began    time.Time
	Answered time.Time // zero if there was no response
}

const (
	// probeTimeout is how long a connection attempt (Probe) waits for a response. It is shorter than TCP's SYN
	// retransmission timeout, so each attempt sends exactly one packet.
	probeTimeout = 800 * time.Millisecond
	// finalProbeTimeout is how long ProbeUntil still waits for responses to pending connection attempts after its
	// context ends.
	finalProbeTimeout = 200 * time.Millisecond
)

// ProbeUntil starts a connection from a new source port at each interval until ctx ends, and closes each as soon as it
// gets a response. The result shows to within a few milliseconds when packet drops start and stop.
func ProbeUntil(ctx context.Context, h *Host, from netip.Addr, to netip.AddrPort,
	interval time.Duration) (probes []Probe, err error) {
	type pendingProbe struct{ fd, index int }
	var pending []pendingProbe
	defer func() {
		for _, probe := range pending {
			unix.Close(probe.fd)
		}
	}()

	// Only the creation of sockets has to happen inside the namespace.
	err = h.Do(func() error {
		nextProbeAt := time.Now()
		var end time.Time // zero until ctx ends; then the time at which to stop waiting for the pending probes
		for end.IsZero() || (len(pending) > 0 && time.Now().Before(end)) {
			// Start the next probe if it is due.
			now := time.Now()
			if ctx.Err() != nil {
				if end.IsZero() {
					end = now.Add(finalProbeTimeout)
				}
			} else if !now.Before(nextProbeAt) {
				fd, err := startProbe(from, to)
				if err != nil {
					return err
				}
				pending = append(pending, pendingProbe{fd, len(probes)})
				probes = append(probes, Probe{Began: now})
				nextProbeAt = now.Add(interval)
			}

			// Wait for responses. A SYN-ACK or a reset makes a socket ready.
			fds := make([]unix.PollFd, len(pending))
			for i, probe := range pending {
				fds[i] = unix.PollFd{Fd: int32(probe.fd), Events: unix.POLLOUT}
			}
			waitMillis := int(max(1, min(interval, 50*time.Millisecond)/time.Millisecond))
			if _, err := unix.Poll(fds, waitMillis); err != nil && !errors.Is(err, unix.EINTR) {
				return fmt.Errorf("poll: %w", err)
			}

			// Close the probes that have been answered or have timed out.
			now = time.Now()
			stillPending := pending[:0]
			for i, probe := range pending {
				switch {
				case fds[i].Revents != 0:
					probes[probe.index].Answered = now
				case now.Sub(probes[probe.index].Began) < probeTimeout:
					stillPending = append(stillPending, probe)
					continue
				}
				unix.Close(probe.fd)
			}
			pending = stillPending
		}
		return nil
	})
	return probes, err
}

// DroppedSince returns when the final series of unanswered connection attempts began. For example, if the attempts at 0
// and 10 ms were answered, and those at 20 and 30 ms were not, it returns the time of the third. The packet drops then
// began less than one interval before that.
//
// It returns the zero time if the last attempt was answered, or if none was.
func DroppedSince(all []Probe) (at time.Time) {
	for _, probe := range slices.Backward(all) {
		if !probe.Answered.IsZero() {
			return at
		}
		at = probe.Began
	}
	return time.Time{} // no attempt was answered, so the start of the packet drops is unknown
}

// FirstResponse returns the time of the earliest response to any of the connection attempts, or the zero time if there
// was none.
func FirstResponse(all []Probe) (at time.Time) {
	for _, probe := range all {
		if probe.Answered.IsZero() {
			continue
		}
		if at.IsZero() || probe.Answered.Before(at) {
			at = probe.Answered
		}
	}
	return at
}

// startProbe starts a non-blocking connect. Closing the returned socket resets the connection.
func startProbe(from netip.Addr, to netip.AddrPort) (fd int, err error) {
	family := unix.AF_INET
	if from.Is6() {
		family = unix.AF_INET6
	}
	fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("open a socket: %w", err)
	}

	err = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	if err == nil {
		err = unix.Bind(fd, sockaddr(netip.AddrPortFrom(from, 0)))
	}
	if err == nil {
		err = unix.Connect(fd, sockaddr(to))
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) && !errors.Is(err, unix.ECONNREFUSED) {
		unix.Close(fd)
		return -1, fmt.Errorf("connect to %s from %s: %w", to, from, err)
	}
	return fd, nil
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}
