package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/signals"
)

// hookStallTimeout is how long a hook program may leave its input unread before it is reported as stalled. The report
// is repeated at this interval.
const hookStallTimeout = 30 * time.Second

// A watchHook is an external program that receives the output of `mxshieldctl watch` on its standard input, usually to
// copy the blocklist to a firewall. A program that stops reading would silently leave that copy out of date, so run
// watches for such a stall.
type watchHook struct {
	args           []string   // the program and its arguments
	ports          *portsFile // may be nil
	stdout, stderr io.Writer
	stallTimeout   time.Duration
	onStall        func() // called from another goroutine
}

// run starts the hook program and passes the program's standard input to the write callback. When either of the two
// ends, run stops the other and waits for it.
func (h *watchHook) run(ctx context.Context, write func(context.Context, io.Writer) error) error {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer writeEnd.Close()

	running, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := exec.CommandContext(running, h.args[0], h.args[1:]...)
	h.ports.passTo(cmd)
	cmd.Stdin = readEnd
	cmd.Stdout = h.stdout
	cmd.Stderr = h.stderr
	cmd.Cancel = writeEnd.Close // Closing the pipe ends a program that reads until EOF.
	cmd.WaitDelay = 5 * time.Second
	err = cmd.Start()
	readEnd.Close() // The program has its own copy.
	if err != nil {
		return hint.New("check the program name, which is the first argument after --",
			"cannot start the hook: %w", err)
	}

	// Write to the program in the background, and wait for it to exit.
	input := &countingPipe{file: writeEnd}
	go h.detectStalls(running, input)
	writeResult := make(chan error, 1)
	go func() {
		err := write(running, input)
		cancel()
		writeResult <- err
	}()

	release := signals.DelayExit() // The program must not outlive this process.
	exitErr := cmd.Wait()
	release()
	cancel()
	writeEnd.Close() // This unblocks a pending write if a child of the program has inherited the pipe.

	// A write that fails because the program has exited is no error of its own. The exit status says more.
	writeErr := <-writeResult
	isPipeClosed := errors.Is(writeErr, syscall.EPIPE) || errors.Is(writeErr, os.ErrClosed)
	if writeErr != nil && !isPipeClosed {
		return writeErr
	}
	wasStopped := ctx.Err() != nil || errors.Is(exitErr, context.Canceled)
	if exitErr != nil && !wasStopped {
		return fmt.Errorf("%s exited: %w", h.args[0], exitErr)
	}
	return nil
}

// detectStalls calls h.onStall whenever input has been pending for a whole interval in which the program read nothing.
func (h *watchHook) detectStalls(ctx context.Context, in *countingPipe) {
	const nothingPending = -1
	previous := int64(nothingPending) // bytes consumed as of the previous check
	for sleepContext(ctx, h.stallTimeout) {
		consumed, isPending := in.readProgress()
		if !isPending {
			previous = nothingPending
			continue
		}

		if consumed == previous {
			h.onStall()
		}
		previous = consumed
	}
}

// countingPipe wraps the write end of a pipe and counts the bytes written.
type countingPipe struct {
	file         *os.File
	bytesWritten atomic.Int64
}

func (p *countingPipe) Write(b []byte) (int, error) {
	n, err := p.file.Write(b)
	p.bytesWritten.Add(int64(n))
	return n, err
}

// readProgress returns how many bytes the reader has consumed, and whether more are pending (FIONREAD in pipe(7)).
func (p *countingPipe) readProgress() (consumed int64, isPending bool) {
	unread := 0
	if raw, err := p.file.SyscallConn(); err == nil {
		// TIOCINQ is the same ioctl as FIONREAD.
		_ = raw.Control(func(fd uintptr) { unread, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	}
	return p.bytesWritten.Load() - int64(unread), unread > 0
}
