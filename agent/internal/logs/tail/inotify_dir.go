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

// dirWatch wakes a follower when the log or a file beside it changes. Without it the follower looks at intervals.
type dirWatch struct {
	path  string
	log   *slog.Logger
	fs    *fsnotify.Watcher // nil: the kernel gave none, or there is a hub
	hub   *watchHub         // shared with other files; nil: none
	woken chan struct{}     // by the hub
	dirs  map[string]uint64 // watched directories and their inodes
	base  []string
	names []string // for which w is in the hub

	updated time.Time // when the directories were looked at last
	due     bool      // they were not before the last step
}

// updateEvery is how often the directories are looked at while lines come in quick succession. That takes more system calls than to read the lines.
const updateEvery = 100 * time.Millisecond

func newWatch(path string, hub *watchHub, log *slog.Logger) *dirWatch {
	w := &dirWatch{path: path, log: log, hub: hub, dirs: map[string]uint64{}}
	if hub != nil {
		w.woken = make(chan struct{}, 1)
	} else {
		w.fs = newNotifier(log)
	}
	return w
}

func newNotifier(log *slog.Logger) *fsnotify.Watcher {
	fs, err := fsnotify.NewWatcher()
	if err != nil {
		log.Warn("cannot watch the log directory; looking at intervals", "error", err, "hint", "raise fs.inotify.max_user_instances")
		return nil
	}
	return fs
}

func addFolder(fs *fsnotify.Watcher, dir string, log *slog.Logger) {
	_ = fs.Remove(dir) // it may have been another one
	if err := fs.Add(dir); err != nil {
		log.Warn("cannot watch the log directory; looking at intervals", "path", dir, "error", err, "hint", "raise fs.inotify.max_user_watches")
	}
}

func (w *dirWatch) close() {
	if w.fs != nil {
		w.fs.Close()
	}
	for _, name := range w.names {
		w.hub.leave(w, name)
	}
}

// update watches the directories of the log, which may have changed.
func (w *dirWatch) update() {
	now := time.Now()
	if w.due = !w.updated.IsZero() && now.Sub(w.updated) < updateEvery; w.due {
		return
	}
	w.updated = now
	if w.hub != nil {
		w.updateHub()
		return
	}
	if w.fs == nil {
		return
	}
	w.base = w.base[:0]
	want := map[string]bool{}
	for _, p := range placesOf(w.path) {
		w.base = append(w.base, p.base)
		want[p.dir] = true
		ino, err := inodeAt(p.dir)
		if err != nil || w.dirs[p.dir] == ino {
			continue
		}
		addFolder(w.fs, p.dir, w.log)
		w.dirs[p.dir] = ino // also after a failure: one warning is enough
	}
	for dir := range w.dirs {
		if !want[dir] {
			w.fs.Remove(dir)
			delete(w.dirs, dir)
		}
	}
}

func (w *dirWatch) updateHub() {
	var names []string
	for _, p := range placesOf(w.path) {
		names = append(names, filepath.Join(p.dir, p.base))
		if ino, err := inodeAt(p.dir); err == nil {
			w.hub.watch(p.dir, ino, w.log)
		}
	}
	if slices.Equal(names, w.names) {
		return
	}
	for _, name := range w.names {
		w.hub.leave(w, name)
	}
	for _, name := range names {
		w.hub.join(w, name)
	}
	w.names = names
}

// wait returns when something has changed, but not before notBefore, and at the latest after poll.
func (w *dirWatch) wait(ctx context.Context, notBefore time.Time, poll time.Duration) {
	if !w.changed(ctx, poll) {
		return
	}
	select { // nobody takes events meanwhile, so that the kernel merges them
	case <-ctx.Done():
	case <-time.After(time.Until(notBefore)):
	}
}

// changed waits until something has changed. It is false after poll.
func (w *dirWatch) changed(ctx context.Context, poll time.Duration) bool {
	var events chan fsnotify.Event
	var errs chan error
	switch {
	case w.fs != nil:
		events, errs = w.fs.Events, w.fs.Errors
	case w.hub == nil || w.hub.fs == nil:
		poll = min(poll, 200*time.Millisecond)
	default: // with thousands of files each is looked at less often
		poll = max(poll, time.Duration(w.hub.size())*2*time.Millisecond)
	}
	if w.due {
		poll = min(poll, updateEvery)
	}
	timer := time.NewTimer(poll)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-timer.C:
			return false
		case <-w.woken:
			return true
		case ev := <-events:
			if w.concerns(ev.Name) {
				return true
			}
		case <-errs: // an overflow, above all
			return true
		}
	}
}

func (w *dirWatch) concerns(name string) bool {
	if _, isDir := w.dirs[name]; isDir {
		return true
	}
	name = filepath.Base(name)
	for _, base := range w.base {
		if strings.HasPrefix(name, base) {
			return true
		}
	}
	return false
}
