package pace

import (
	"context"
	"encoding/binary"
	"log/slog"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// inotifyEvent encodes a struct inotify_event, as the kernel would deliver it.
func inotifyEvent(wd int, mask uint32, name string) (b []byte) {
	const cookie = 0
	name += "\x00"
	for _, field := range []uint32{uint32(wd), mask, cookie, uint32(len(name))} {
		b = binary.NativeEndian.AppendUint32(b, field)
	}
	return append(b, name...)
}

func TestWatchHubWakesOnlyReadersOfChangedLog(t *testing.T) {
	hub := NewHub(t.Context(), slog.New(slog.DiscardHandler))
	defer hub.Close()
	w := WatchDir(filepath.Join(t.TempDir(), "mail.log"), hub, time.Hour)
	wd := w.names[0].wd

	tests := []struct {
		name        string
		event       []byte
		wake, moved bool
	}{
		{name: "a write to another file", event: inotifyEvent(wd, unix.IN_MODIFY, "syslog")},
		{name: "a write in another directory", event: inotifyEvent(wd+1, unix.IN_MODIFY, "mail.log")},
		{name: "a write to the log", event: inotifyEvent(wd, unix.IN_MODIFY, "mail.log"), wake: true},
		{name: "a rotation", event: inotifyEvent(wd, unix.IN_MOVED_TO, "mail.log.1"), wake: true, moved: true},
		{name: "a move of the directory", event: inotifyEvent(wd, unix.IN_MOVE_SELF, ""), wake: true, moved: true},
		{name: "lost events", event: inotifyEvent(-1, unix.IN_Q_OVERFLOW, ""), wake: true, moved: true},
	}
	for _, tt := range tests {
		woke := hub.dispatch(tt.event)
		moved := w.moved.Swap(false)

		if woke != tt.wake {
			t.Errorf("dispatch of %s = %v, want %v", tt.name, woke, tt.wake)
		}
		if moved != tt.moved {
			t.Errorf("after %s, moved = %v, want %v", tt.name, moved, tt.moved)
		}
		if notified := len(w.changed) > 0; notified != tt.wake {
			t.Errorf("after %s, notified = %v, want %v", tt.name, notified, tt.wake)
		}
		if len(w.changed) > 0 {
			<-w.changed
		}
	}

	w.Close()
	if len(hub.dirs) != 0 || hub.numReaders != 0 {
		t.Errorf("%d directories and %d readers are left after Close, want none", len(hub.dirs), hub.numReaders)
	}
}

// Without inotify, a log is polled every 200 ms, even if a longer interval is requested.
func TestDirWatchPollsWithoutInotify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 1100*time.Millisecond)
		defer cancel()
		withoutInotify := &Hub{fd: -1}
		w := WatchDir("/nonexistent/mail.log", withoutInotify, time.Second)
		defer w.Close()

		polls := 0
		for {
			w.Wait(ctx)
			if ctx.Err() != nil {
				break
			}
			polls++
		}

		if polls != 5 {
			t.Errorf("%d polls in 1.1 seconds, want 5", polls)
		}
	})
}
