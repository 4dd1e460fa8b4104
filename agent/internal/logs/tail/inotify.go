package tail

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"

	"github.com/fsnotify/fsnotify"
)

// A watchHub notifies the readers of many log files of changes through a single inotify instance, because the kernel
// allows only 128 instances per user (fs.inotify.max_user_instances).
type watchHub struct {
	watcher *fsnotify.Watcher // nil if inotify is unavailable

	mu    sync.Mutex
	dirs  map[string]uint64             // watched directories and their inodes
	files map[string]map[*dirWatch]bool // watchers by log path; an event matches if its path starts with the key
}

func newWatchHub(log *slog.Logger) *watchHub {
	h := &watchHub{dirs: map[string]uint64{}, files: map[string]map[*dirWatch]bool{}}
	h.watcher = newFSWatcher(log)
	return h
}

// run passes inotify events to the readers of the changed logs until ctx is done.
func (h *watchHub) run(ctx context.Context) {
	if h.watcher == nil {
		return
	}
	defer h.watcher.Close()
	for {
		select {
		case <-ctx.Done():
			return
		case ev := <-h.watcher.Events:
			h.wake(ev.Name)
		case <-h.watcher.Errors: // usually an overflow of the event queue
			h.wake("")
		}
	}
}

// wake notifies the readers of the log that the changed file name belongs to, either as the current file or as a
// rotated one. If name is empty or a watched directory, it notifies all readers.
func (h *watchHub) wake(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, isDir := h.dirs[name]; isDir || name == "" {
		for _, list := range h.files {
			wakeAll(list)
		}
		return
	}
	for n := len(filepath.Dir(name)) + 1; n <= len(name); n++ {
		wakeAll(h.files[name[:n]])
	}
}

func wakeAll(list map[*dirWatch]bool) {
	for w := range list {
		select {
		case w.wakeup <- struct{}{}:
		default:
		}
	}
}

// watchDir starts watching dir, or renews the watch if the directory has been replaced.
func (h *watchHub) watchDir(dir string, ino uint64, log *slog.Logger) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.watcher != nil && h.dirs[dir] != ino {
		addDirWatch(h.watcher, dir, log)
		h.dirs[dir] = ino // record the directory even if the watch failed, so that the warning is logged once
	}
}

func (h *watchHub) numFiles() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.files)
}

func (h *watchHub) register(w *dirWatch, path string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.files[path] == nil {
		h.files[path] = map[*dirWatch]bool{}
	}
	h.files[path][w] = true
}

func (h *watchHub) unregister(w *dirWatch, path string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(h.files[path], w); len(h.files[path]) == 0 {
		delete(h.files, path)
	}
}
