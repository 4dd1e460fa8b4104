package journal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/logs/pace"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// errJournalctlExited means that journalctl exited with status 0.
var errJournalctlExited = errors.New("journalctl exited")

// journalctl represents one journalctl process, which prints the records of the journal.
//
// The caller receives from the records channel until that is closed, or until it calls stop.
type journalctl struct {
	args    []string // the command line, including the program
	stderr  privsep.TailBuffer
	records chan record.Record // receives the output; closed when the process has exited
	err     error              // why the process has exited or could not start; never nil once records is closed
	cancel  context.CancelFunc
}

// startJournalctl runs a command line in the background until ctx is done. The caller must stop it.
func startJournalctl(ctx context.Context, args []string) *journalctl {
	ctx, cancel := context.WithCancel(ctx)
	c := &journalctl{args: args, records: make(chan record.Record, 256), cancel: cancel}
	go func() {
		defer close(c.records)
		c.err = c.run(ctx)
	}()
	return c
}

// stop terminates the process and waits until it has exited.
func (c *journalctl) stop() {
	c.cancel()
	for range c.records { // discard the remaining records until run has returned
	}
}

// run starts the process, sends its output to c.records, and returns why it has exited.
func (c *journalctl) run(ctx context.Context) error {
	// With Pdeathsig, the kernel kills journalctl when the thread that started it exits. Locking the thread keeps it
	// alive.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	stdout, writeEnd, err := pace.NewPipe(ctx)
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", c.args[0], err)
	}
	defer stdout.Close()

	// The command does not use ctx, because terminateOnCancel stops journalctl with SIGTERM first and SIGKILL later.
	cmd := privsep.Command(context.Background(), c.args[0], c.args[1:]...)
	cmd.Stdout = writeEnd
	cmd.Stderr = &c.stderr
	cmd.Env = append(cmd.Env, "SYSTEMD_COLORS=0")
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	cmd.WaitDelay = killDelay

	err = cmd.Start()
	writeEnd.Close() // the child has its own copy, so reads now end when it exits
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return hint.New("install systemd, or configure the mail server to write a log file",
			"cannot start %s: %w", c.args[0], err)
	}
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", c.args[0], err)
	}

	exited := make(chan struct{})
	var killer sync.WaitGroup
	killer.Go(func() { terminateOnCancel(ctx, cmd.Process.Pid, exited) })

	var scanner sync.WaitGroup // a separate goroutine, because waking one that is locked to a thread is expensive
	scanner.Go(func() {
		scanRecords(stdout, func(rec record.Record) bool {
			select {
			case c.records <- rec:
				return true
			case <-ctx.Done():
				return false
			}
		})
	})

	// The scanner ends when journalctl closes its output, or when ctx is done and journalctl is being terminated.
	scanner.Wait()
	err = cmd.Wait()
	close(exited)
	killer.Wait()
	return c.exitError(err)
}

// exitError describes why journalctl has exited. waitErr is the result of waiting for it.
func (c *journalctl) exitError(waitErr error) error {
	stderr := strings.TrimSpace(c.stderr.String())
	switch {
	case waitErr != nil:
		return fmt.Errorf("journalctl: %w: %q", waitErr, stderr)
	case stderr != "":
		return fmt.Errorf("%w: %q", errJournalctlExited, stderr)
	}
	return errJournalctlExited
}

// terminateOnCancel ends a process group when ctx is done, unless exited is closed first.
func terminateOnCancel(ctx context.Context, pgid int, exited <-chan struct{}) {
	select {
	case <-exited:
		return
	case <-ctx.Done():
	}

	syscall.Kill(-pgid, syscall.SIGTERM)
	select {
	case <-exited:
	case <-time.After(killDelay):
		syscall.Kill(-pgid, syscall.SIGKILL)
	}
}

// scanRecords calls yield for each record until that returns false. A malformed record has no cursor, and the reader
// counts it as damaged.
func scanRecords(in io.Reader, yield func(record.Record) bool) {
	for rec := range record.ScanJournal(in) {
		if !stream.ValidCursor(rec.Cursor) {
			rec.Cursor = ""
		}
		if !yield(rec) {
			return
		}
	}
}
