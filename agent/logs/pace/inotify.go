package pace

import (
	"bytes"
	"context"
	"encoding/binary"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/logs/oldlogs"
)

// dirEvents are the inotify events that can mean new lines or a rotation.
const dirEvents = unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVE |
	unix.IN_DELETE_SELF | unix.IN_MOVE_SELF

// A Hub notifies the readers of log files of changes, at the times that its pacer allows. Each reader has a DirWatch.
// The hub watches directories rather than files, so that it also sees rotations: an event for mail.log.1 wakes the
// reader of mail.log.
//
// The files of a glob pattern share one hub, because the kernel allows only 128 inotify instances per user
// (fs.inotify.max_user_instances). If inotify is unavailable, the readers poll more often instead.
type Hub struct {
	log    *slog.Logger
	shared bool // a goroutine reads the events; otherwise the only reader does, which saves waking a second thread

	fd     int      // the inotify instance, or noInotify
	events *FDWatch // waits for fd
	pace   *Pacer
	buf    []byte // receives the events

	mu         sync.Mutex
	dirs       map[int]map[string]readerSet // readers by watch descriptor and base name of their log
	numReaders int                          // readers with at least one watched directory
	failedDirs map[string]bool              // directories for which a warning has been logged
}

// noInotify is the value of Hub.fd if inotify is unavailable.
const noInotify = -1

type readerSet map[*DirWatch]bool

// A watchedName is the base name of a log in a watched directory. An event matches if its name starts with base.
type watchedName struct {
	wd   int
	base string
}

// NewHub returns a hub for one reader, which works until ctx is done. Close it after its watch.
func NewHub(ctx context.Context, log *slog.Logger) *Hub {
	h := &Hub{fd: noInotify, log: log, dirs: map[int]map[string]readerSet{}, failedDirs: map[string]bool{}}

	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err == nil {
		h.events, err = WatchFD(ctx, fd)
		if err != nil {
			unix.Close(fd)
		}
	}
	if err != nil {
		log.Warn("cannot watch log directory; falling back to polling", "error", err,
			"hint", "raise fs.inotify.max_user_instances")
		return h
	}

	h.fd = fd
	h.pace = New(h.events)
	h.buf = make([]byte, 64<<10)
	return h
}

// StartSharedHub returns a hub for any number of readers. Call stop after closing all of its watches.
func StartSharedHub(ctx context.Context, log *slog.Logger) (h *Hub, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	h = NewHub(ctx, log)
	h.shared = true

	var running sync.WaitGroup
	running.Go(func() {
		for h.fd != noInotify && ctx.Err() == nil {
			h.readEvents(ctx, time.Time{})
		}
	})

	return h, func() {
		cancel()
		running.Wait()
		h.Close()
	}
}

// Close releases the inotify instance.
func (h *Hub) Close() {
	if h.fd != noInotify {
		h.events.Close()
		unix.Close(h.fd)
	}
}

// readEvents waits until it has notified a reader, the deadline passes, or ctx is done. Changes to other files in the
// same directories do not count as reads, so a busy log does not delay a quiet one next to it.
func (h *Hub) readEvents(ctx context.Context, deadline time.Time) {
	for h.pace.Wait(ctx, deadline) {
		n, err := unix.Read(h.fd, h.buf)
		if err == nil && h.dispatch(h.buf[:n]) {
			h.pace.RecordRead(float64(n) / float64(len(h.buf)))
			return
		}
		if !deadline.IsZero() && time.Now().After(deadline) {
			return
		}
	}
}

// waitForChange reports whether the log of w changes before the deadline passes or ctx is done.
func (h *Hub) waitForChange(ctx context.Context, w *DirWatch, deadline time.Time) bool {
	if h.fd != noInotify && !h.shared { // the reader itself reads the events, which may signal w.changed
		h.readEvents(ctx, deadline)
		if len(w.changed) == 0 {
			return false
		}
		<-w.changed
		return true
	}

	select {
	case <-w.changed:
		return true
	case <-ctx.Done():
	case <-time.After(time.Until(deadline)):
	}
	return false
}

// dispatch notifies the readers that a sequence of struct inotify_event concerns, and reports whether there were any.
func (h *Hub) dispatch(events []byte) (found bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for len(events) >= unix.SizeofInotifyEvent {
		// An event consists of four 32-bit fields (wd, mask, cookie and len) and a NUL-padded file name of len bytes.
		wd := int(int32(binary.NativeEndian.Uint32(events)))
		mask := binary.NativeEndian.Uint32(events[4:])
		end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(events[12:]))
		name := bytes.TrimRight(events[unix.SizeofInotifyEvent:end], "\x00")
		events = events[end:]

		mayHaveMoved := mask != unix.IN_MODIFY // anything but a write
		notify := func(readers readerSet) {
			for w := range readers {
				w.notify(mayHaveMoved)
				found = true
			}
		}

		// The names of rotated files start with that of the log, so look up every prefix of the name.
		for n := 1; n <= len(name); n++ {
			notify(h.dirs[wd][string(name[:n])])
		}
		if len(name) > 0 {
			continue
		}

		// An event without a name means that the directory itself has changed, or that events were lost.
		for dir, logs := range h.dirs {
			if dir == wd || mask&unix.IN_Q_OVERFLOW != 0 {
				for _, readers := range logs {
					notify(readers)
				}
			}
		}
	}
	return found
}

// watch makes the hub notify w of changes at the given locations, instead of those from the previous call. Without
// locations, it removes w.
func (h *Hub) watch(w *DirWatch, locations []oldlogs.Location) {
	if h.fd == noInotify {
		return
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	// Remove the reader, but keep the kernel's watches for now, because it probably needs the same ones again.
	oldNames := w.names
	if len(oldNames) > 0 {
		h.numReaders--
	}
	for _, name := range oldNames {
		delete(h.dirs[name.wd][name.base], w)
	}

	w.names = nil
	for _, location := range locations {
		// The kernel returns the existing watch descriptor unless the directory has been replaced.
		wd, err := unix.InotifyAddWatch(h.fd, location.Dir, dirEvents|unix.IN_MASK_ADD)
		if err != nil {
			h.warnOnceLocked(location.Dir, err)
			continue
		}

		if h.dirs[wd] == nil {
			h.dirs[wd] = map[string]readerSet{}
		}
		if h.dirs[wd][location.Base] == nil {
			h.dirs[wd][location.Base] = readerSet{}
		}
		h.dirs[wd][location.Base][w] = true
		w.names = append(w.names, watchedName{wd, location.Base})
	}
	if len(w.names) > 0 {
		h.numReaders++
	}

	// Remove the old watches that no reader needs any more.
	for _, name := range oldNames {
		if len(h.dirs[name.wd][name.base]) == 0 {
			delete(h.dirs[name.wd], name.base)
		}
		if len(h.dirs[name.wd]) == 0 {
			delete(h.dirs, name.wd)
			_, _ = unix.InotifyRmWatch(h.fd, uint32(name.wd)) // fails if the directory was deleted
		}
	}
}

// warnOnceLocked logs that a directory cannot be watched, once per directory.
func (h *Hub) warnOnceLocked(dir string, err error) {
	if err == unix.ENOENT || err == unix.ENOTDIR || h.failedDirs[dir] { // the reader reports a missing log
		return
	}
	h.failedDirs[dir] = true
	h.log.Warn("cannot watch log directory; falling back to polling", "path", dir, "error", err,
		"hint", "raise fs.inotify.max_user_watches")
}

// pollInterval adjusts the interval at which a reader polls its log in case inotify misses a change.
func (h *Hub) pollInterval(interval time.Duration) time.Duration {
	if h.fd == noInotify {
		return min(interval, 200*time.Millisecond)
	}

	// With thousands of files, each is polled less often, so that there are at most 500 polls per second.
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(interval, time.Duration(h.numReaders)*2*time.Millisecond)
}
