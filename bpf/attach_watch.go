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
)

// Watch calls changed when interfaces or default routes may have changed in the network namespace of the calling
// thread, until ctx ends. The caller can then Attach at once. changed is also called at the beginning, and when news
// may have been lost. Changes that come together lead to one call, within a third of a second after the first. Watch
// waits for changed to return.
//
// If the kernel refuses to report changes, Watch logs one warning and goes on trying. So Attach should be called from
// time to time all the same.
func Watch(ctx context.Context, log *slog.Logger, changed func()) {
	w := watcher{
		open: func() (*os.File, error) { return subscribe(0) }, changed: changed, log: log,
		quiet: 50 * time.Millisecond, most: 300 * time.Millisecond, retry: time.Second,
	}
	w.run(ctx)
}

type watcher struct {
	open    func() (*os.File, error)
	changed func()
	log     *slog.Logger
	quiet   time.Duration // changes come together if less time is between them
	most    time.Duration // the longest wait for further changes
	retry   time.Duration // between attempts to subscribe
}

// subscribe opens a socket on which the kernel reports changes of links and routes.
func subscribe(rcvbuf int) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}
	if rcvbuf > 0 {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, rcvbuf)
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrNetlink{
			Family: unix.AF_NETLINK, Groups: unix.RTMGRP_LINK | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_ROUTE,
		})
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("subscribe to links and routes: %w", err)
	}
	return os.NewFile(uintptr(fd), "rtnetlink"), nil
}

func (w *watcher) run(ctx context.Context) {
	warned := false
	for ctx.Err() == nil {
		f, err := w.open()
		if err == nil {
			warned = false
			// Nobody has told us of changes before this socket was open.
			w.changed()
			stop := context.AfterFunc(ctx, func() { f.Close() })
			err = w.read(f)
			if stop() {
				f.Close()
			}
		}
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, unix.ENOBUFS) {
			w.log.Debug("more changes of interfaces and routes at once than the socket holds: looking at all of them")
			continue
		}
		if !warned {
			warned = true
			w.log.Warn("changes of interfaces are not heard of at once; they are still found by looking from time to time", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(w.retry):
		}
	}
}

// read reports changes until the socket fails.
func (w *watcher) read(f *os.File) error {
	buf := make([]byte, 64<<10) // the kernel's messages are shorter
	for {
		if err := f.SetReadDeadline(time.Time{}); err != nil {
			return err
		}
		n, err := f.Read(buf)
		if err != nil {
			return err
		}
		if !concerns(buf[:n]) {
			continue
		}
		end := time.Now().Add(w.most)
		for {
			wait := time.Now().Add(w.quiet)
			if wait.After(end) {
				wait = end
			}
			if err := f.SetReadDeadline(wait); err != nil {
				return err
			}
			_, err := f.Read(buf)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return err // run calls changed when the next socket is open
			}
		}
		w.changed()
	}
}

// concerns says whether a datagram is about a link or a default route. On a router thousands of other routes come and
// go. A datagram that cannot be read may be about anything, so it counts.
func concerns(b []byte) bool {
	msgs, err := syscall.ParseNetlinkMessage(b)
	if err != nil {
		return true
	}
	for _, m := range msgs {
		switch m.Header.Type {
		case unix.RTM_NEWLINK, unix.RTM_DELLINK:
			return true
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
			// struct rtmsg: family, dst_len, src_len, tos, table ...
			if len(m.Data) < unix.SizeofRtMsg || isDefault(m.Data[0], m.Data[1]) {
				return true
			}
		}
	}
	return false
}
