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

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// This file reads the records that are already in the journal, for replays and searches. Run waits for new ones too.

// ReadRange returns the records that Run would have decoded between since and until, in the format record.Journal.
// Closing the reader terminates journalctl.
func (j *Input) ReadRange(since, until time.Time) (io.ReadCloser, error) {
	args := j.rangeArgs(since, until)
	ctx, stop := context.WithCancel(context.Background())
	cmd := privsep.Command(ctx, args[0], args[1:]...)
	var stderr privsep.TailBuffer
	cmd.Stderr = &stderr
	cmd.Env = append(cmd.Env, "SYSTEMD_COLORS=0")

	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		stop()
		return nil, hint.New("specify a log file instead", "cannot read the journal: %w", err)
	}

	wait := sync.OnceValue(func() error {
		if err := cmd.Wait(); err != nil {
			return fmt.Errorf("journalctl: %w: %q", err, stderr.String())
		}
		return nil
	})
	return &rangeReader{out: out, stop: stop, wait: wait}, nil
}

// rangeArgs returns the journalctl command line for ReadRange. It selects only records from root and the mail server
// users, because other users can forge log lines.
func (j *Input) rangeArgs(since, until time.Time) []string {
	args := j.commandLine("--quiet", "--output=json",
		fmt.Sprintf("--since=@%d", since.Unix()), fmt.Sprintf("--until=@%d", until.Unix()))
	for _, uid := range j.trustedUIDs() {
		args = append(args, fmt.Sprintf("_UID=%d", uid))
	}
	return args
}

// rangeReader is an io.ReadCloser for the output of journalctl.
type rangeReader struct {
	out     io.Reader
	stop    func()       // terminates journalctl
	wait    func() error // waits for journalctl to exit, and returns an error if it has failed
	readErr error        // error that Read returns once the output is exhausted
}

func (r *rangeReader) Read(b []byte) (int, error) {
	if r.readErr != nil {
		return 0, r.readErr
	}

	n, err := r.out.Read(b)
	if errors.Is(err, io.EOF) {
		err = cmp.Or(r.wait(), err) // if journalctl failed, the output is incomplete
	}
	r.readErr = err
	return n, err
}

// Close terminates journalctl. It may be called while Read is blocked.
func (r *rangeReader) Close() error {
	r.stop()
	_ = r.wait()
	return nil
}

// Backward yields the records of the journal, newest first, including those from untrusted users. If journalctl fails,
// it calls onError before it returns.
func (j *Input) Backward(ctx context.Context, onError func(error)) iter.Seq[record.Record] {
	return func(yield func(record.Record) bool) {
		command := startJournalctl(ctx, j.commandLine("--reverse"))
		defer command.stop()

		for r := range command.records {
			if !yield(r) {
				return
			}
		}

		if ctx.Err() == nil && !errors.Is(command.err, errJournalctlExited) {
			onError(fmt.Errorf("cannot read the journal: %w", command.err))
		}
	}
}

// RetainedSince returns the time of the system journal's oldest record of any unit, or the current time if it has none.
func (j *Input) RetainedSince(ctx context.Context) time.Time {
	allUnits := New(nil, Options{Command: j.opts.Command})
	return firstTimeAfter(ctx, allUnits.commandLine("--system"), time.Time{})
}

// firstTimeAfter runs journalctl until it prints a record that is newer than start. It returns the time of that record,
// or the current time if there is none.
func firstTimeAfter(ctx context.Context, args []string, start time.Time) time.Time {
	command := startJournalctl(ctx, args)
	defer command.stop()

	for r := range command.records {
		if r.Time.After(start) {
			return r.Time
		}
	}
	return time.Now()
}

// NewDecoder returns a function that converts records, given oldest first, to the lines that Run would deliver. It
// returns an error for a record from an untrusted user.
func (j *Input) NewDecoder() func(record.Record) (record.Line, error) {
	return j.newReader(nil).decode
}
