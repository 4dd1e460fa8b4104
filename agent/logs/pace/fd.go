package pace

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// An FDWatch waits until a file descriptor is readable. It implements Readiness.
//
// The two usual ways to wait cost CPU time between the reads of a busy input. Go's poller wakes the process for every
// write, even if nobody waits. poll(2) blocks a thread, which keeps the runtime's monitor thread awake. Instead, the
// descriptor is put into a private epoll instance, and Go's poller watches that. WaitReadable enables the descriptor
// for one event at a time, so the process is woken only while it waits.
type FDWatch struct {
	fd    int
	epoll *os.File        // the private epoll instance
	conn  syscall.RawConn // waits for epoll in Go's poller
	stop  func() bool     // cancels the closing of epoll at the end of the context
}

// WatchFD returns a watch whose waits end when ctx is done. The caller must close it before closing fd.
func WatchFD(ctx context.Context, fd int) (*FDWatch, error) {
	epfd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("cannot create an epoll instance: %w", err)
	}

	// Add fd without any events enabled.
	err = unix.EpollCtl(epfd, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLONESHOT})
	if err == nil || err == unix.EPERM { // EPERM means that fd is always readable, like /dev/null
		err = unix.SetNonblock(epfd, true) // makes os.NewFile add it to Go's poller
	}

	epoll := os.NewFile(uintptr(epfd), "epoll")
	conn, connErr := epoll.SyscallConn()
	pollerErr := epoll.SetReadDeadline(time.Time{}) // fails if the file is not in Go's poller
	if err := errors.Join(err, connErr, pollerErr); err != nil {
		epoll.Close()
		return nil, fmt.Errorf("cannot set up an epoll instance: %w", err)
	}

	stop := context.AfterFunc(ctx, func() { epoll.Close() })
	return &FDWatch{fd: fd, epoll: epoll, conn: conn, stop: stop}, nil
}

// Close releases the watch, but not the file descriptor.
func (w *FDWatch) Close() {
	w.stop()
	w.epoll.Close()
}

// IsReadable reports whether a read would return data, EOF or an error without blocking.
func (w *FDWatch) IsReadable() bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(w.fd), Events: unix.POLLIN}}, 0)
	return n > 0
}

// WaitReadable implements Readiness.
func (w *FDWatch) WaitReadable(deadline time.Time) bool {
	if w.epoll.SetReadDeadline(deadline) != nil {
		return false
	}

	// Read calls the function at once, and again whenever epoll becomes readable, until the function returns true.
	enabled := false
	err := w.conn.Read(func(epfd uintptr) (done bool) {
		if !enabled {
			enabled = true
			once := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLONESHOT}
			if unix.EpollCtl(int(epfd), unix.EPOLL_CTL_MOD, w.fd, &once) != nil {
				return true // fd cannot be watched, so let the caller try to read
			}
		}

		// Check before the first wait too: an event that arrived after a wait had timed out causes no further wake-up.
		var event [1]unix.EpollEvent
		n, _ := unix.EpollWait(int(epfd), event[:], 0)
		return n > 0
	})
	return err == nil
}
