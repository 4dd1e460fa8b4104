package tail

import (
	"bufio"
	"bytes"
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

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// entry is a record, or why a line of journalctl is none.
type entry struct {
	record record
	err    error
}

// journalctl is one run of that program.
type journalctl struct {
	args   []string
	stderr privsep.LastBytes
}

// run starts journalctl, sends its entries, and returns when it has ended. It ends journalctl when ctx is done. The error is never
// nil. run closes entries.
func (c *journalctl) run(ctx context.Context, entries chan<- entry) error {
	defer close(entries)
	// The kernel kills journalctl when the thread that started it ends: keep the thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	cmd := privsep.Command(context.Background(), c.args[0], c.args[1:]...) // ctx asks it to end first, below
	cmd.Stderr = &c.stderr
	cmd.Env = append(cmd.Env, "SYSTEMD_COLORS=0")
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	cmd.WaitDelay = killPause
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return fmt.Errorf("start %s: %w", c.args[0], err)
	}
	if err := cmd.Start(); err != nil {
		if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
			return hint.New("install systemd, or have the MTA write a log file", "start %s: %w", c.args[0], err)
		}
		return fmt.Errorf("start %s: %w", c.args[0], err)
	}
	gone := make(chan struct{})
	var killer sync.WaitGroup
	killer.Go(func() {
		select {
		case <-gone:
			return
		case <-ctx.Done():
		}
		syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
		select {
		case <-gone:
		case <-time.After(killPause):
			syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		}
	})
	scan(stdout, func(e entry) bool {
		select {
		case entries <- e:
			return true
		case <-ctx.Done():
			return false
		}
	})
	if ctx.Err() != nil {
		io.Copy(io.Discard, stdout) // until the killer has done its work
	}
	err = cmd.Wait()
	close(gone)
	killer.Wait()
	said := strings.TrimSpace(c.stderr.String())
	switch {
	case err == nil && said == "":
		return errors.New("journalctl ended")
	case err == nil:
		return fmt.Errorf("journalctl ended: %q", said)
	default:
		return fmt.Errorf("journalctl: %w: %q", err, said)
	}
}

// scan reads JSON objects, one per line, and calls fn with each until fn returns false. It skips lines that are no objects. One
// that is too long is an entry with an error.
func scan(in io.Reader, fn func(entry) bool) {
	br := bufio.NewReaderSize(in, 64<<10)
	var line []byte
	long := false
	for {
		part, err := br.ReadSlice('\n')
		if !long && len(line)+len(part) > maxRecord {
			long, line = true, nil
		}
		if !long {
			line = append(line, part...)
		}
		if err == bufio.ErrBufferFull {
			continue
		}
		if err != nil {
			return // what came last is no whole line
		}
		var e entry
		switch {
		case long:
			e.err = errTooLong
		case !bytes.HasPrefix(line, []byte("{")):
			line = line[:0]
			continue
		default:
			e.record, e.err = decodeRecord(line)
		}
		line, long = line[:0], false
		if !fn(e) {
			return
		}
	}
}
