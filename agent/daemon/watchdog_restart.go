package daemon

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file restarts a hung agent without systemd. The process executes the program again instead of exiting, because
// there may be nothing that would start a new one.
//
// The new agent starts as after a crash. The pinned filter keeps dropping packets. The kernel closes all files except
// those that the process has inherited, and so releases the locks on the state file and the pins. It also kills
// journalctl, whose parent thread has ended.

// maxStacksSize limits the stack traces in the log.
const maxStacksSize = 4 << 20

// A hangHandler deals with a hung agent that has read its config from configPath.
type hangHandler func(log *slog.Logger, configPath string)

// restartHungAgent is the hangHandler of the program. It does not return.
func restartHungAgent(log *slog.Logger, configPath string) {
	log.Error("the agent hangs, so it restarts; blocks are kept", "hint", "report a bug with the stack traces below")
	stacks := make([]byte, maxStacksSize)
	size := runtime.Stack(stacks, true)
	_, _ = os.Stderr.Write(stacks[:size])

	err := checkRereadable(configPath)
	if err == nil {
		err = executeAgain()
	}
	log.Error("cannot restart the agent, so it exits; blocks stay in force", "error", err)
	os.Exit(exitFailed)
}

// checkRereadable fails if the config is a pipe, as in `--config <(COMMAND)`. The new agent would find it empty, and
// would run with the defaults: without the allowlist, and not as a dry run.
func checkRereadable(configPath string) error {
	info, err := os.Stat(configPath)
	if err == nil && info.Mode().Type() == fs.ModeNamedPipe {
		return errors.New("the config is a pipe, which cannot be read again")
	}
	return nil
}

// executeAgain replaces the program of this process by a new instance. It returns only if that fails.
func executeAgain() error {
	// The new program gets the capabilities of the thread that executes it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	restoreAmbientCapabilities()

	// The kernel names a process after the path that it has executed, and init scripts look for that name. If an upgrade
	// has replaced the file, the new version starts, as it would under systemd.
	if path, err := os.Executable(); err == nil {
		_ = syscall.Exec(path, os.Args, os.Environ())
	}

	// This link also leads to a file that has been deleted.
	err := syscall.Exec("/proc/self/exe", os.Args, os.Environ())
	return os.NewSyscallError("execve", err)
}

// restoreAmbientCapabilities lets the next program of this thread keep the capabilities of an agent that is not root.
// Package privsep clears the ambient set of each thread that starts a child process.
func restoreAmbientCapabilities() {
	for capability := range uintptr(unix.CAP_LAST_CAP + 1) {
		// The kernel refuses a capability that is not both permitted and inheritable; see capabilities(7).
		_ = unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, capability, 0, 0)
	}
}
