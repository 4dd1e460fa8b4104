package daemon

import (
	"bytes"
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// This file recognizes a stall: a wait for something outside the agent. Unlike a hang, a stall ends by itself. A
// restart would not end it sooner, and would lose unsaved changes.

// isProcessStalled reports whether the process waits for a disk, or for the reader of its log.
func isProcessStalled() bool {
	return isWaitingForDisk(os.DirFS("/proc/self")) || wouldWriteBlock(unix.Stderr)
}

// isWaitingForDisk reports whether a thread is in the state D; see proc_pid_status(5). process is the directory of its
// process in /proc.
func isWaitingForDisk(process fs.FS) bool {
	paths, _ := fs.Glob(process, "task/*/status") // only an invalid pattern causes an error
	for _, path := range paths {
		status, _ := fs.ReadFile(process, path) // the thread may have exited
		if bytes.Contains(status, []byte("\nState:\tD")) {
			return true
		}
	}
	return false
}

// wouldWriteBlock reports whether fd is a pipe, a socket or a terminal that takes no more data.
func wouldWriteBlock(fd int) bool {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}
	for {
		ready, err := unix.Poll(fds, 0)
		if !errors.Is(err, unix.EINTR) {
			return err == nil && ready == 0
		}
	}
}
