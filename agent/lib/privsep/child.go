package privsep

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file starts child processes. The systemd unit gives the agent ambient capabilities, which the kernel passes on
// to every program that the agent starts (capabilities(7)). All programs are therefore started here, without those
// capabilities. Only journalctl keeps the capability to read all files.

// Cmd is a command that runs without the agent's capabilities. It leads its own process group, which is killed when the
// context is done.
type Cmd struct{ *exec.Cmd }

// Command returns a Cmd that runs in the C locale, so that its messages are in English.
func Command(ctx context.Context, name string, args ...string) *Cmd {
	c := &Cmd{exec.CommandContext(ctx, name, args...)}
	c.Env = append(os.Environ(), "LC_ALL=C")
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.WaitDelay = time.Second
	return c
}

// Start starts the command without the agent's ambient capabilities.
func (c *Cmd) Start() error {
	// A child inherits the ambient capabilities of the thread that starts it. Clearing them on this thread does not
	// affect the agent, which does not rely on the ambient set.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}

	needsToReadJournal := filepath.Base(c.Path) == "journalctl" && os.Geteuid() != 0
	if needsToReadJournal && hasReadCapability() {
		c.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_DAC_READ_SEARCH}
	}
	return c.Cmd.Start()
}

// Run starts the command and waits for it to exit.
func (c *Cmd) Run() error {
	if err := c.Start(); err != nil {
		return err
	}
	return c.Wait()
}

// Output runs the command and returns its standard output.
func (c *Cmd) Output() ([]byte, error) {
	var out bytes.Buffer
	c.Stdout = &out
	err := c.Run()
	return out.Bytes(), err
}

// hasReadCapability reports whether the agent has CAP_DAC_READ_SEARCH, which lets it read other users' files.
func hasReadCapability() bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	return unix.Capget(&header, &data[0]) == nil && data[0].Permitted&(1<<unix.CAP_DAC_READ_SEARCH) != 0
}
