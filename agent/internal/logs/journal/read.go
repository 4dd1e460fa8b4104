package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// ReadRange returns the records that Run would have decoded between since and until, in the format record.Journal.
// Closing the reader terminates journalctl.
func (j *Input) ReadRange(since, until time.Time) (io.ReadCloser, error) {
	args := j.rangeArgs(since, until)
	ctx, stop := context.WithCancel(context.Background())
	r := &journalRangeReader{cmd: privsep.Command(ctx, args[0], args[1:]...), stop: stop}
	r.cmd.Stderr = &r.stderr
	r.cmd.Env = append(r.cmd.Env, "SYSTEMD_COLORS=0")

	var err error
	r.out, err = r.cmd.StdoutPipe()
	if err == nil {
		err = r.cmd.Start()
	}
	if err != nil {
		stop()
		return nil, hint.New("specify a log file instead", "cannot read the journal: %w", err)
	}
	return r, nil
}

// rangeArgs returns the journalctl command line for ReadRange. It selects only records from root and the mail server
// users, because other users can forge log lines.
func (j *Input) rangeArgs(since, until time.Time) []string {
	args := j.commandLine("--quiet", fmt.Sprintf("--since=@%d", since.Unix()), fmt.Sprintf("--until=@%d", until.Unix()))
	for _, uid := range j.trustedUIDs() {
		args = append(args, fmt.Sprintf("_UID=%d", uid))
	}
	return args
}

// journalRangeReader is an io.ReadCloser for the output of journalctl.
type journalRangeReader struct {
	cmd    *privsep.Cmd
	out    io.Reader
	stderr privsep.TailBuffer
	stop   func()

	once    sync.Once
	err     error // set if journalctl failed
	readErr error // error that Read returns once the output is exhausted
}

func (r *journalRangeReader) Read(b []byte) (int, error) {
	if r.readErr != nil {
		return 0, r.readErr
	}

	n, err := r.out.Read(b)
	if errors.Is(err, io.EOF) {
		r.wait()
		err = cmp.Or(r.err, err) // if journalctl failed, the output is incomplete
	}
	r.readErr = err
	return n, err
}

func (r *journalRangeReader) wait() {
	r.once.Do(func() {
		if err := r.cmd.Wait(); err != nil {
			r.err = fmt.Errorf("journalctl: %w: %q", err, r.stderr.String())
		}
	})
}

// Close terminates journalctl. It may be called while Read is blocked.
func (r *journalRangeReader) Close() error {
	r.stop()
	r.wait()
	return nil
}

// Backward yields the records of the journal, newest first, including those from untrusted users. If journalctl fails,
// it calls onError before it returns.
func (j *Input) Backward(ctx context.Context, onError func(error)) iter.Seq[record.Record] {
	return func(yield func(record.Record) bool) {
		ctx, stop := context.WithCancel(ctx)
		entries := make(chan record.Record, 256)
		defer func() {
			stop()
			for range entries { // drain until journalctl has exited
			}
		}()

		c := &journalctl{args: j.commandLine("--reverse")}
		exited := make(chan error, 1)
		go func() { exited <- c.run(ctx, entries) }() // run closes entries, even if journalctl is not installed

		for r := range entries {
			if !yield(r) {
				return
			}
		}

		if err := <-exited; ctx.Err() == nil && !errors.Is(err, errJournalctlExited) {
			onError(fmt.Errorf("cannot read the journal: %w", err))
		}
	}
}

// NewDecoder returns a function that converts records, given oldest first, to the lines that Run would deliver. It
// returns an error for a record from an untrusted user.
func (j *Input) NewDecoder() func(record.Record) (record.Line, error) {
	return j.newReader(nil).decode
}
