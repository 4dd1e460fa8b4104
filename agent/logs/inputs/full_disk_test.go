package inputs

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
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

// statusWarnings returns the warnings that the agent's status has about an input, by their keys.
func statusWarnings(in stream.Input) map[string]string {
	log := slog.New(slog.DiscardHandler)
	logs := New(config.Default().Logs, nil, log, health.NewWarnings(log))
	logs.All = []stream.Input{in}
	warnings := map[string]string{}
	logs.AddStatus(&control.Status{Now: time.Now()}, warnings)
	return warnings
}

// mountSmallFileSystem mounts a tmpfs of 64 KiB that only the test's thread can see, and returns its directory.
func mountSmallFileSystem(t *testing.T) string {
	t.Helper()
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
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func TestStatusWarnsWhileFileSystemIsFull(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	dir := mountSmallFileSystem(t)

	in := tail.NewFile(filepath.Join(dir, "mail.log"), tail.FileOptions{})
	filler := filepath.Join(dir, "filler")
	err := os.WriteFile(filler, make([]byte, 1<<20), 0o600)
	if !errors.Is(err, unix.ENOSPC) {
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

// warningAfterReading follows a log that consists of text, and returns the warning about it after the first batch.
func warningAfterReading(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "mail.log")
	logtest.AppendTo(t, path, text)

	in := tail.NewFile(path, tail.FileOptions{})
	r := logtest.Start(t, in, nil)
	defer r.Stop()
	r.CommitNext()
	return statusWarnings(in)["unread "+in.ID()]
}

func TestStatusWarnsOfCompressedFile(t *testing.T) {
	for _, text := range []string{"\x1f\x8b\x08\ra\n", "\x1f\x8b\x08", "\xfd7zXZ\x00\n"} {
		if warning := warningAfterReading(t, text); !strings.Contains(warning, "a compressed file") {
			t.Errorf("the warning for the log %q is %q, want one about compression", text, warning)
		}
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
		warning := warningAfterReading(t, text)
		if strings.Contains(warning, "carriage return") != want {
			t.Errorf("the warning for the log %q is %q; want one about CR: %v", text, warning, want)
		}
	}
}
