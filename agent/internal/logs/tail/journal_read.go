package tail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// ReadRange returns the lines that Run would have delivered between since and until, in syslog format. Closing the
// reader terminates journalctl. Text output is twice as fast as the JSON output that Run needs for its checkpoint.
func (j *Journal) ReadRange(since, until time.Time) (io.ReadCloser, error) {
	ctx, stop := context.WithCancel(context.Background())
	t := &journalTextReader{stop: stop}
	args := j.textArgs(since, until)
	t.cmd = privsep.Command(ctx, args[0], args[1:]...)
	t.cmd.Stderr = &t.stderr
	t.cmd.Env = append(t.cmd.Env, "SYSTEMD_COLORS=0")
	var err error
	if t.out, err = t.cmd.StdoutPipe(); err == nil {
		err = t.cmd.Start()
	}
	if err != nil {
		stop()
		return nil, hint.New("specify a log file instead", "cannot read the journal: %w", err)
	}
	return t, nil
}

// textArgs returns the journalctl command line for ReadRange. It selects only records from root and the mail server
// users, because other users can forge log lines.
func (j *Journal) textArgs(since, until time.Time) []string {
	args := j.commandLine("--quiet", "--no-pager", "--all", "--output=short-iso-precise",
		fmt.Sprintf("--since=@%d", since.Unix()), fmt.Sprintf("--until=@%d", until.Unix()))
	for _, uid := range j.trustedUIDs() {
		args = append(args, fmt.Sprintf("_UID=%d", uid))
	}
	return args
}

// journalTextReader is an io.ReadCloser for the text output of journalctl.
type journalTextReader struct {
	cmd     *privsep.Cmd
	out     io.Reader
	stderr  privsep.TailBuffer
	stop    func()
	once    sync.Once
	err     error // set if journalctl failed
	readErr error // error that Read returns once the output is exhausted
}

func (t *journalTextReader) Read(b []byte) (int, error) {
	if t.readErr != nil {
		return 0, t.readErr
	}
	n, err := t.out.Read(b)
	if errors.Is(err, io.EOF) {
		t.wait()
		err = cmp.Or(t.err, err) // if journalctl failed, the output is incomplete
	}
	t.readErr = err
	return n, err
}

func (t *journalTextReader) wait() {
	t.once.Do(func() {
		if err := t.cmd.Wait(); err != nil {
			t.err = fmt.Errorf("journalctl: %w: %q", err, t.stderr.String())
		}
	})
}

// Close terminates journalctl. It may be called while Read is blocked.
func (t *journalTextReader) Close() error {
	t.stop()
	t.wait()
	return nil
}
