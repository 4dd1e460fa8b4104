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

// This file starts child processes. The systemd unit gives the agent ambient capabilities, which the kernel passes to
// each program that it starts (capabilities(7)). All programs are therefore started here, without them. Only journalctl
// may read everything that the agent may read.

// Cmd is a command that runs without the agent's capabilities. It is the leader of a process group, which ends with its context.
type Cmd struct{ *exec.Cmd }

// Command returns a command whose texts are in English.
func Command(ctx context.Context, name string, args ...string) *Cmd {
	c := &Cmd{exec.CommandContext(ctx, name, args...)}
	c.Env = append(os.Environ(), "LC_ALL=C")
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.WaitDelay = time.Second
	return c
}

// Start starts it.
func (c *Cmd) Start() error {
	// A program gets the rights of the thread that starts it. Taking them from this thread changes nothing for the agent, whose own
	// rights are not ambient.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	if filepath.Base(c.Path) == "journalctl" && os.Geteuid() != 0 && mayReadAll() {
		c.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_DAC_READ_SEARCH}
	}
	return c.Cmd.Start()
}

// Run starts it and waits for its end.
func (c *Cmd) Run() error {
	if err := c.Start(); err != nil {
		return err
	}
	return c.Wait()
}

// Output runs it and returns what it has written to its standard output.
func (c *Cmd) Output() ([]byte, error) {
	var out bytes.Buffer
	c.Stdout = &out
	err := c.Run()
	return out.Bytes(), err
}

// mayReadAll reports whether the agent can read files that belong to others, because its unit lets it.
func mayReadAll() bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	return unix.Capget(&header, &data[0]) == nil && data[0].Permitted&(1<<unix.CAP_DAC_READ_SEARCH) != 0
}
