package tail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// Read returns the lines that Run would have passed on between two times, as syslog writes them. They come from journalctl, which Close
// ends. This is twice as fast as the JSON that Run needs for its mark.
func (j *Journal) Read(since, until time.Time) (io.ReadCloser, error) {
	ctx, stop := context.WithCancel(context.Background())
	t := &journalText{stop: stop}
	args := j.textArgs(since, until)
	t.cmd = privsep.Command(ctx, args[0], args[1:]...)
	t.cmd.Stderr = &t.said
	t.cmd.Env = append(t.cmd.Env, "SYSTEMD_COLORS=0")
	var err error
	if t.out, err = t.cmd.StdoutPipe(); err == nil {
		err = t.cmd.Start()
	}
	if err != nil {
		stop()
		return nil, hint.New("name a log file instead", "read the journal: %w", err)
	}
	return t, nil
}

// textArgs has journalctl leave out what other users have written: see Journal.
func (j *Journal) textArgs(since, until time.Time) []string {
	args := append(slices.Clone(j.opts.Command), "--quiet", "--no-pager", "--all", "--output=short-iso-precise")
	args = append(args, fmt.Sprintf("--since=@%d", since.Unix()), fmt.Sprintf("--until=@%d", until.Unix()))
	for _, u := range j.units {
		args = append(args, "--unit="+u)
	}
	if j.opts.Container != "" {
		args = append(args, j.match())
	}
	for _, uid := range j.trusted() {
		args = append(args, fmt.Sprintf("_UID=%d", uid))
	}
	return args
}

// journalText is the output of journalctl.
type journalText struct {
	cmd  *privsep.Cmd
	out  io.Reader
	said privsep.LastBytes
	stop func()
	once sync.Once
	err  error // why journalctl failed
	end  error // what Read returns when all has been read
}

func (t *journalText) Read(b []byte) (int, error) {
	if t.end != nil {
		return 0, t.end
	}
	n, err := t.out.Read(b)
	if errors.Is(err, io.EOF) {
		t.wait()
		err = cmp.Or(t.err, err) // if journalctl failed, the journal goes on behind this
	}
	t.end = err
	return n, err
}

func (t *journalText) wait() {
	t.once.Do(func() {
		if err := t.cmd.Wait(); err != nil {
			t.err = fmt.Errorf("journalctl: %w: %q", err, t.said.String())
		}
	})
}

// Close may be called while Read waits.
func (t *journalText) Close() error {
	t.stop()
	t.wait()
	return nil
}
