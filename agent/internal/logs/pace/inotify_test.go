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

func inotifyEvent(wd int, mask uint32, name string) (b []byte) {
	for _, field := range []uint32{uint32(wd), mask, 0, uint32(len(name) + 1)} {
		b = binary.NativeEndian.AppendUint32(b, field)
	}
	return append(append(b, name...), 0)
}

func TestWatchHubWakesOnlyReadersOfChangedLog(t *testing.T) {
	hub := NewHub(t.Context(), slog.New(slog.DiscardHandler))
	defer hub.Close()
	w := WatchDir(filepath.Join(t.TempDir(), "mail.log"), hub, time.Hour)
	wd := w.names[0].wd

	tests := []struct {
		event       []byte
		wake, moved bool
	}{
		{inotifyEvent(wd, unix.IN_MODIFY, "syslog"), false, false},
		{inotifyEvent(wd+1, unix.IN_MODIFY, "mail.log"), false, false},
		{inotifyEvent(wd, unix.IN_MODIFY, "mail.log"), true, false},
		{inotifyEvent(wd, unix.IN_MOVED_TO, "mail.log.1"), true, true},
		{inotifyEvent(wd, unix.IN_MOVE_SELF, ""), true, true},
		{inotifyEvent(-1, unix.IN_Q_OVERFLOW, ""), true, true},
	}
	for _, tt := range tests {
		if got := hub.dispatch(tt.event); got != tt.wake {
			t.Errorf("dispatch(%q) = %v, want %v", tt.event, got, tt.wake)
		}
		if got := w.moved.Swap(false); got != tt.moved {
			t.Errorf("after dispatch(%q), moved = %v, want %v", tt.event, got, tt.moved)
		}
		if got := len(w.changed) > 0; got != tt.wake {
			t.Errorf("after dispatch(%q), notified = %v, want %v", tt.event, got, tt.wake)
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

func TestDirWatchPollsWithoutInotify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 1100*time.Millisecond)
		defer cancel()
		w := WatchDir("/nonexistent/mail.log", &Hub{fd: -1}, time.Second)
		defer w.Close()

		polls := 0
		for w.Wait(ctx); ctx.Err() == nil; w.Wait(ctx) {
			polls++
		}

		if polls != 5 {
			t.Errorf("%d polls in a second, want 5", polls)
		}
	})
}
