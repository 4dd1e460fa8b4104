package pace

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
)

// DirWatch wakes the reader of a log when the log or one of its rotated files changes, and when a poll is due. A Hub
// reports the changes, which it learns from inotify. The periodic polls catch those that inotify misses.
type DirWatch struct {
	path     string
	hub      *Hub
	interval time.Duration // time between polls

	changed          wake.Signal
	moved            atomic.Bool // there was a change other than a write, so the log may now be in another directory
	nextPoll         time.Time
	changedSincePoll bool          // there was a change since the last poll was due
	names            []watchedName // guarded by hub.mu
}

// WatchDir watches the directories of the log at path. A poll is due once per interval.
func WatchDir(path string, hub *Hub, interval time.Duration) *DirWatch {
	w := &DirWatch{path: path, hub: hub, interval: interval, changed: wake.New()}
	w.renew()
	w.schedulePoll()
	return w
}

// Close removes the watch from its hub.
func (w *DirWatch) Close() { w.hub.watch(w, nil) }

// notify is called by the hub. moved is false if the change was only a write.
func (w *DirWatch) notify(moved bool) {
	if moved {
		w.moved.Store(true)
	}
	w.changed.Notify()
}

// renew watches the current directories of the log. These change if the log is a symbolic link that gets a new target.
func (w *DirWatch) renew() { w.hub.watch(w, oldlogs.Locations(w.path)) }

// Wait blocks until the log changes, a poll is due, or ctx is done. A poll is skipped if there was a change since the
// previous one was due.
func (w *DirWatch) Wait(ctx context.Context) {
	for ctx.Err() == nil {
		if w.hub.waitForChange(ctx, w, w.nextPoll) {
			w.changedSincePoll = true
			if w.moved.Swap(false) {
				w.renew()
			}
			return
		}

		// A poll is due.
		w.schedulePoll()
		if !w.changedSincePoll {
			w.renew()
			return
		}
		w.changedSincePoll = false
	}
}

func (w *DirWatch) schedulePoll() {
	w.nextPoll = task.TickAfter(time.Now(), w.hub.pollInterval(w.interval))
}
