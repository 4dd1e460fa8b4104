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
	interval time.Duration) ([]Probe, error) {
	var p prober
	defer p.closePending()
	pollTime := min(interval, 50*time.Millisecond)

	// Only the creation of sockets has to happen inside the namespace.
	err := h.Do(func() error {
		nextProbeAt := time.Now()
		for ctx.Err() == nil {
			if now := time.Now(); !now.Before(nextProbeAt) {
				fd, err := startProbe(from, to)
				if err != nil {
					return err
				}
				p.pending = append(p.pending, pendingProbe{fd: fd, index: len(p.probes)})
				p.probes = append(p.probes, Probe{Began: now})
				nextProbeAt = now.Add(interval)
			}
			if err := p.collectResponses(pollTime); err != nil {
				return err
			}
		}

		// Give the last probes some time to be answered.
		end := time.Now().Add(finalProbeTimeout)
		for len(p.pending) > 0 && time.Now().Before(end) {
			if err := p.collectResponses(pollTime); err != nil {
				return err
			}
		}
		return nil
	})
	return p.probes, err
}

// A prober holds the connection attempts of ProbeUntil.
type prober struct {
	probes  []Probe
	pending []pendingProbe
}

// A pendingProbe is the socket of an attempt that has no response yet, and the attempt's index in prober.probes.
type pendingProbe struct{ fd, index int }

// collectResponses waits up to the given time for responses, and records them. It closes the sockets of the probes that
// have been answered or have timed out.
func (p *prober) collectResponses(wait time.Duration) error {
	// A SYN-ACK or a reset makes a socket ready.
	fds := make([]unix.PollFd, len(p.pending))
	for i, socket := range p.pending {
		fds[i] = unix.PollFd{Fd: int32(socket.fd), Events: unix.POLLOUT}
	}
	waitMillis := max(1, int(wait.Milliseconds()))
	if _, err := unix.Poll(fds, waitMillis); err != nil && !errors.Is(err, unix.EINTR) {
		return fmt.Errorf("poll: %w", err)
	}

	now := time.Now()
	stillPending := p.pending[:0]
	for i, socket := range p.pending {
		probe := &p.probes[socket.index]
		switch {
		case fds[i].Revents != 0:
			probe.Answered = now
			unix.Close(socket.fd)
		case now.Sub(probe.Began) >= probeTimeout:
			unix.Close(socket.fd)
		default:
			stillPending = append(stillPending, socket)
		}
	}
	p.pending = stillPending
	return nil
}

func (p *prober) closePending() {
	for _, socket := range p.pending {
		unix.Close(socket.fd)
	}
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
		at = earlierTime(at, probe.Answered)
	}
	return at
}

// startProbe starts a non-blocking connect. Closing the returned socket resets the connection.
func startProbe(from netip.Addr, to netip.AddrPort) (int, error) {
	fd, err := unix.Socket(addressFamily(from), unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("open a socket: %w", err)
	}

	if err := beginHandshake(fd, from, to); err != nil {
		unix.Close(fd)
		return -1, fmt.Errorf("connect to %s from %s: %w", to, from, err)
	}
	return fd, nil
}

// beginHandshake makes a non-blocking socket send its SYN.
func beginHandshake(fd int, from netip.Addr, to netip.AddrPort) error {
	resetOnClose := &unix.Linger{Onoff: 1}
	if err := unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, resetOnClose); err != nil {
		return err
	}
	if err := unix.Bind(fd, sockaddr(netip.AddrPortFrom(from, 0))); err != nil {
		return err
	}

	err := unix.Connect(fd, sockaddr(to))
	if err == unix.EINPROGRESS || err == unix.ECONNREFUSED { // a reset is a response, not a failure
		return nil
	}
	return err
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}
