package tail

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fsnotify/fsnotify"
)

// dirWatch wakes the reader of a log when the log or one of its rotated files changes. If inotify is unavailable, the
// reader polls instead.
type dirWatch struct {
	path      string
	log       *slog.Logger
	watcher   *fsnotify.Watcher // nil if inotify is unavailable or hub is set
	hub       *watchHub         // inotify instance shared with other files, or nil
	wakeup    chan struct{}     // receives a value when the shared watchHub sees a change
	dirs      map[string]uint64 // watched directories and their inodes
	baseNames []string
	hubPaths  []string // paths under which w is registered with the hub

	lastUpdate time.Time // time of the last update of the watched directories
	updateDue  bool      // the last update was skipped by rate limiting and is still needed
}

// watchUpdateInterval is the minimum time between updates of the watched directories. An update takes more system calls
// than reading the lines does.
const watchUpdateInterval = 100 * time.Millisecond

func newDirWatch(path string, hub *watchHub, log *slog.Logger) *dirWatch {
	w := &dirWatch{path: path, log: log, hub: hub, dirs: map[string]uint64{}}
	if hub != nil {
		w.wakeup = make(chan struct{}, 1)
	} else {
		w.watcher = newFSWatcher(log)
	}
	return w
}

func newFSWatcher(log *slog.Logger) *fsnotify.Watcher {
	fs, err := fsnotify.NewWatcher()
	if err != nil {
		log.Warn("cannot watch log directory; falling back to polling", "error", err, "hint", "raise fs.inotify.max_user_instances")
		return nil
	}
	return fs
}

func addDirWatch(fs *fsnotify.Watcher, dir string, log *slog.Logger) {
	_ = fs.Remove(dir) // drop any old watch, in case the directory was replaced
	if err := fs.Add(dir); err != nil {
		log.Warn("cannot watch log directory; falling back to polling", "path", dir, "error", err, "hint", "raise fs.inotify.max_user_watches")
	}
}

func (w *dirWatch) close() {
	if w.watcher != nil {
		w.watcher.Close()
	}
	for _, name := range w.hubPaths {
		w.hub.unregister(w, name)
	}
}

// update renews the watches on the log's directories, which may have changed.
func (w *dirWatch) update() {
	now := time.Now()
	if w.updateDue = !w.lastUpdate.IsZero() && now.Sub(w.lastUpdate) < watchUpdateInterval; w.updateDue {
		return
	}
	w.lastUpdate = now
	if w.hub != nil {
		w.updateHub()
		return
	}
	if w.watcher == nil {
		return
	}
	w.baseNames = w.baseNames[:0]
	want := map[string]bool{}
	for _, p := range logLocations(w.path) {
		w.baseNames = append(w.baseNames, p.base)
		want[p.dir] = true
		ino, err := statInode(p.dir)
		if err != nil || w.dirs[p.dir] == ino {
			continue
		}
		addDirWatch(w.watcher, p.dir, w.log)
		w.dirs[p.dir] = ino // record the directory even if the watch failed, so that the warning is logged once
	}
	for dir := range w.dirs {
		if !want[dir] {
			w.watcher.Remove(dir)
			delete(w.dirs, dir)
		}
	}
}

func (w *dirWatch) updateHub() {
	var names []string
	for _, p := range logLocations(w.path) {
		names = append(names, filepath.Join(p.dir, p.base))
		if ino, err := statInode(p.dir); err == nil {
			w.hub.watchDir(p.dir, ino, w.log)
		}
	}
	if slices.Equal(names, w.hubPaths) {
		return
	}
	for _, name := range w.hubPaths {
		w.hub.unregister(w, name)
	}
	for _, name := range names {
		w.hub.register(w, name)
	}
	w.hubPaths = names
}

// wait blocks until the log changes or the poll interval has elapsed. After a change, it returns no earlier than the
// time notBefore, so that more lines can accumulate.
func (w *dirWatch) wait(ctx context.Context, notBefore time.Time, poll time.Duration) {
	if !w.waitForChange(ctx, poll) {
		return
	}
	select { // events are not read during this delay, so the kernel coalesces them
	case <-ctx.Done():
	case <-time.After(time.Until(notBefore)):
	}
}

// waitForChange blocks until the log changes or the poll interval has elapsed, and reports whether there was a change.
func (w *dirWatch) waitForChange(ctx context.Context, poll time.Duration) bool {
	var events chan fsnotify.Event
	var errs chan error
	switch {
	case w.watcher != nil:
		events, errs = w.watcher.Events, w.watcher.Errors
	case w.hub == nil || w.hub.watcher == nil:
		poll = min(poll, 200*time.Millisecond)
	default: // with thousands of files, each one is polled less often
		poll = max(poll, time.Duration(w.hub.numFiles())*2*time.Millisecond)
	}
	if w.updateDue {
		poll = min(poll, watchUpdateInterval)
	}
	timer := time.NewTimer(poll)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-timer.C:
			return false
		case <-w.wakeup:
			return true
		case ev := <-events:
			if w.isRelevantPath(ev.Name) {
				return true
			}
		case <-errs: // usually an overflow of the event queue
			return true
		}
	}
}

func (w *dirWatch) isRelevantPath(name string) bool {
	if _, isDir := w.dirs[name]; isDir {
		return true
	}
	name = filepath.Base(name)
	for _, base := range w.baseNames {
		if strings.HasPrefix(name, base) {
			return true
		}
	}
	return false
}
