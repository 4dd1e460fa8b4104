package tail

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"

	"github.com/fsnotify/fsnotify"
)

// A watchHub wakes the followers of many files with one inotify instance, because the kernel gives a user only 128 of them
// (fs.inotify.max_user_instances).
type watchHub struct {
	fs *fsnotify.Watcher // nil: the kernel gave none

	mu    sync.Mutex
	dirs  map[string]uint64             // watched directories and their inodes
	files map[string]map[*dirWatch]bool // by path; the names of rotated files begin with it
}

func newHub(log *slog.Logger) *watchHub {
	h := &watchHub{dirs: map[string]uint64{}, files: map[string]map[*dirWatch]bool{}}
	h.fs = newNotifier(log)
	return h
}

// run wakes followers until ctx ends.
func (h *watchHub) run(ctx context.Context) {
	if h.fs == nil {
		return
	}
	defer h.fs.Close()
	for {
		select {
		case <-ctx.Done():
			return
		case ev := <-h.fs.Events:
			h.wake(ev.Name)
		case <-h.fs.Errors: // an overflow, above all
			h.wake("")
		}
	}
}

// wake wakes the followers of the log with this name, or of the one that was rotated to it. If name is a directory or empty, it wakes all.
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
		case w.woken <- struct{}{}:
		default:
		}
	}
}

// watch watches a directory, or the new one that has replaced it.
func (h *watchHub) watch(dir string, ino uint64, log *slog.Logger) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.fs != nil && h.dirs[dir] != ino {
		addFolder(h.fs, dir, log)
		h.dirs[dir] = ino // also after a failure: one warning is enough
	}
}

func (h *watchHub) size() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.files)
}

func (h *watchHub) join(w *dirWatch, path string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.files[path] == nil {
		h.files[path] = map[*dirWatch]bool{}
	}
	h.files[path][w] = true
}

func (h *watchHub) leave(w *dirWatch, path string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(h.files[path], w); len(h.files[path]) == 0 {
		delete(h.files, path)
	}
}
