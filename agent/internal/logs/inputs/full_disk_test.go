package inputs

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/scripts/testenv"
)

func TestExhaustedResource(t *testing.T) {
	for _, tt := range []struct {
		name string
		fs   unix.Statfs_t
		want string
	}{
		{"no free blocks", unix.Statfs_t{Blocks: 16}, "space"},
		{"only reserved blocks", unix.Statfs_t{Blocks: 1e6, Bfree: 5e4}, "space"},
		{"a few unusable blocks", unix.Statfs_t{Blocks: 1e6, Bavail: 5}, "space"},
		{"no free inodes", unix.Statfs_t{Blocks: 1e6, Bavail: 1e5, Files: 100}, "inodes"},
		{"large and nearly full", unix.Statfs_t{Blocks: 1e9, Bavail: 1e4}, ""},
		{"small and half full", unix.Statfs_t{Blocks: 16, Bavail: 8, Files: 100, Ffree: 1}, ""},
		{"no limits", unix.Statfs_t{}, ""},
	} {
		tt.fs.Frsize = 4096
		if got := exhaustedResource(&tt.fs); got != tt.want {
			t.Errorf("%s: exhaustedResource returned %q, want %q", tt.name, got, tt.want)
		}
	}
}

func statusWarnings(in stream.Input) map[string]string {
	log := slog.New(slog.DiscardHandler)
	logs := New(config.Default().Logs, nil, log, health.NewWarnings(log))
	logs.All = []stream.Input{in}
	warnings := map[string]string{}
	logs.AddStatus(&control.Status{Now: time.Now()}, warnings)
	return warnings
}

func TestStatusWarnsWhileFileSystemIsFull(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	dir := t.TempDir()

	runtime.LockOSThread() // the thread ends with the test, and its mount namespace with it
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		t.Fatal("cannot create a mount namespace:", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		t.Fatal("cannot make the mounts private:", err)
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=64k"); err != nil {
		t.Fatal("cannot mount a tmpfs:", err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()

	in := tail.NewFile(filepath.Join(dir, "mail.log"), tail.FileOptions{})
	filler := filepath.Join(dir, "filler")
	if err := os.WriteFile(filler, make([]byte, 1<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("filling the file system returned %v, want ENOSPC", err)
	}

	if got := statusWarnings(in); !strings.Contains(got["unread full "+in.ID()], dir) {
		t.Errorf("the warnings for a full file system are %q, want one that names %s", got, dir)
	}

	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	if got := statusWarnings(in); len(got) > 0 {
		t.Errorf("the warnings after space was freed are %q, want none", got)
	}
}

func TestStatusWarnsOfCRLineEnds(t *testing.T) {
	for text, want := range map[string]bool{
		"one\rtwo\r":             true,
		"one\rtwo\r\n":           true,
		"one\ntwo\rthree\r":      true,
		"one\r\ntwo\r":           false, // the LF has not been written yet
		"one\nlogin=a\rb\ntwo\n": false,
	} {
		path := filepath.Join(t.TempDir(), "mail.log")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		in := tail.NewFile(path, tail.FileOptions{})
		ctx, cancel := context.WithCancel(t.Context())
		batches := make(chan stream.Batch)
		done := make(chan error)
		go func() { done <- in.Run(ctx, nil, batches) }()
		<-batches
		warning := statusWarnings(in)["unread "+in.ID()]
		cancel()
		<-done

		if strings.Contains(warning, "carriage return") != want {
			t.Errorf("the warning for the log %q is %q; want one about CR: %v", text, warning, want)
		}
	}
}
