package bpf

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/route"
)

// Watch monitors the network namespace of the calling thread until ctx is done. It runs the callback whenever
// interfaces or default routes may have changed, so that the caller can call Attach promptly. It also runs the callback
// at the start and whenever notifications may have been lost. A burst of changes results in one call, within a third of
// a second of the first change. Watch waits for the callback to return.
//
// If the netlink subscription fails, Watch logs one warning and keeps retrying. Callers should therefore also call
// Attach periodically.
func Watch(ctx context.Context, log *slog.Logger, changed func()) {
	w := linkWatcher{
		openSocket:    subscribeToLinkChanges,
		onChange:      changed,
		log:           log,
		debounce:      50 * time.Millisecond,
		maxDelay:      300 * time.Millisecond,
		retryInterval: time.Second,
	}
	w.run(ctx)
}

// A linkWatcher turns netlink notifications into calls of onChange.
type linkWatcher struct {
	openSocket    func() (*os.File, error)
	onChange      func()
	log           *slog.Logger
	debounce      time.Duration // changes that are closer together than this are reported as one
	maxDelay      time.Duration // longest time to wait for further changes
	retryInterval time.Duration // pause between attempts to subscribe
}

// subscribeToLinkChanges opens a netlink socket that receives link and route changes.
func subscribeToLinkChanges() (*os.File, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}

	const groups = unix.RTMGRP_LINK | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_ROUTE
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("subscribe to interface and route changes: %w", err)
	}
	return os.NewFile(uintptr(fd), "rtnetlink"), nil
}

// run subscribes to the changes, and subscribes again after each failure, until ctx is done.
func (w *linkWatcher) run(ctx context.Context) {
	warned := false
	for ctx.Err() == nil {
		socket, err := w.openSocket()
		if err == nil {
			warned = false
			// Report a change now, because any changes made before the socket was opened were missed.
			w.onChange()

			// Closing the socket interrupts read when ctx is done.
			stopCloseOnCancel := context.AfterFunc(ctx, func() { socket.Close() })
			err = w.read(socket)
			if stopCloseOnCancel() {
				socket.Close()
			}
		}
		if ctx.Err() != nil {
			return
		}

		// Notifications were lost. The next iteration subscribes again and reports a change.
		if errors.Is(err, unix.ENOBUFS) {
			w.log.Debug("netlink socket overflowed; rescanning all interfaces")
			continue
		}

		if !warned {
			warned = true
			w.log.Warn("cannot watch for interface changes; falling back to polling", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(w.retryInterval):
		}
	}
}

// read calls w.onChange for each burst of changes until the socket fails.
func (w *linkWatcher) read(socket *os.File) error {
	buf := make([]byte, 64<<10) // larger than any netlink message from the kernel
	for {
		// Wait for the first change without the deadline that awaitEndOfBurst has set.
		if err := socket.SetReadDeadline(time.Time{}); err != nil {
			return err
		}
		n, err := socket.Read(buf)
		if err != nil {
			return err
		}
		if !isRelevantChange(buf[:n]) {
			continue
		}

		if err := w.awaitEndOfBurst(socket, buf); err != nil {
			return err // run reports the change after reopening the socket
		}
		w.onChange()
	}
}

// awaitEndOfBurst discards notifications until none has arrived for w.debounce, or w.maxDelay has passed.
func (w *linkWatcher) awaitEndOfBurst(socket *os.File, buf []byte) error {
	deadline := time.Now().Add(w.maxDelay)
	for {
		wait := min(w.debounce, time.Until(deadline))
		if err := socket.SetReadDeadline(time.Now().Add(wait)); err != nil {
			return err
		}

		_, err := socket.Read(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// isRelevantChange reports whether a datagram concerns a link or a default route. A router adds and removes thousands
// of other routes. A datagram that cannot be parsed counts as relevant.
func isRelevantChange(datagram []byte) bool {
	msgs, err := syscall.ParseNetlinkMessage(datagram)
	if err != nil {
		return true
	}

	for _, m := range msgs {
		switch m.Header.Type {
		case unix.RTM_NEWLINK, unix.RTM_DELLINK:
			return true
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
			// The first two bytes of struct rtmsg are the address family and the prefix length.
			if len(m.Data) < unix.SizeofRtMsg || route.IsDefault(m.Data[0], m.Data[1]) {
				return true
			}
		}
	}
	return false
}
