//go:build linux

// Package harness has the parts that the benchmarks share: an isolated process for each lab, an agent with the default
// config, the stock settings of the mail servers, a DNS server, a slow filter, real sending queues, and scaled time.
package harness

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

const childArgument = "run-isolated"

// A response is what the child process writes to stdout, as JSON.
type response[Result any] struct {
	Result Result
	Error  string
}

// RunIsolated passes a job to a copy of this program, whose main function must call Serve if IsChild is true. The child
// is PID 1 of new PID, mount and network namespaces. However it ends, the kernel then removes all of its processes,
// mounts, network namespaces and temporary files.
func RunIsolated[Result any](ctx context.Context, job any) (Result, error) {
	var r response[Result]
	input, err := json.Marshal(job)
	if err != nil {
		return r.Result, err
	}

	cmd := exec.CommandContext(ctx, "/proc/self/exe", childArgument)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET,
		Pdeathsig:  syscall.SIGKILL,
		// The scheduler divides CPU time among sessions (see autogroup in sched(7)), and each mail server has its own.
		// In a shared session, the clients of all labs together would get as much time as one server.
		Setsid: true,
	}

	// Pdeathsig fires when the thread that started the child exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	output, err := cmd.Output()
	if err == nil {
		err = json.Unmarshal(output, &r)
	}
	if err != nil {
		return r.Result, fmt.Errorf("run the isolated process: %w", err)
	}
	if r.Error != "" {
		return r.Result, errors.New(r.Error)
	}
	return r.Result, nil
}

// IsChild reports whether RunIsolated started this process.
func IsChild() bool { return os.Getpid() == 1 && len(os.Args) == 2 && os.Args[1] == childArgument }

// Serve runs the job of the child process, and passes the result to RunIsolated.
func Serve[Job, Result any](ctx context.Context, run func(context.Context, Job) (Result, error)) error {
	var job Job
	if err := json.NewDecoder(os.Stdin).Decode(&job); err != nil {
		return err
	}
	if err := mountPrivateDirs(); err != nil {
		return err
	}

	result, err := run(ctx, job)
	r := response[Result]{Result: result}
	if err != nil {
		r.Error = err.Error()
	}
	return json.NewEncoder(os.Stdout).Encode(r)
}

// mountPrivateDirs gives the child its own /proc, /run and temporary directory. The lab recognizes orphaned namespaces
// and directories by their PIDs, so it must not see those of other PID namespaces.
func mountPrivateDirs() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make the mounts private: %w", err)
	}
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	if err := unix.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"); err != nil {
		return fmt.Errorf("mount /run: %w", err)
	}
	if err := os.Mkdir("/run/tmp", 0o755); err != nil {
		return err
	}
	return os.Setenv("TMPDIR", "/run/tmp")
}
