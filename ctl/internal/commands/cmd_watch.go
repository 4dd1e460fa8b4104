package commands

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os/exec"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func watchCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "watch", Usage: "stream blocks, unblocks and allowlist changes as they happen", ArgsUsage: "[-- PROGRAM ARGUMENTS...]",
		Description: "Each line has the fields ACTION PREFIX SECONDS SCOPE CAUSE NODE REASON. ACTION is block, allow or clear. SECONDS is 0 for\nan entry that never expires. " +
			"The stream starts with the line `all` (discard all earlier state), followed by the active\nblocks and the line `now`. " +
			"The blocklist is empty in a dry run and after `off`.\n" +
			"PROGRAM receives the lines on standard input, and the command exits when PROGRAM exits.\nSee `mxshieldctl manual integrations` for examples.",
		Flags: []cli.Flag{&cli.StringFlag{Name: "after", Usage: "resume after `CURSOR`, the place field of an event in -o json output"}},
		Action: func(x *cli.Context) error {
			if x.NArg() == 0 {
				return c.streamChanges(x.Context, x.String("after"), "", c.out)
			}
			program := x.Args().First()
			// The report function sends the agent the reason why the hook program failed. It ignores errors, because
			// the reason is also printed.
			report := func(reason string) {
				failure := control.WatchFailure{Program: program, Error: reason}
				_ = control.NewClient(selectWatchSocket(c.socket), time.Second).Post(x.Context, "/v1/watch/failure", failure, new(control.Done))
			}
			h := watchHook{
				args:         x.Args().Slice(),
				stdout:       c.out,
				stderr:       c.err,
				stallTimeout: hookStallTimeout,
				onStall: func() {
					fmt.Fprintln(c.err, program, "is not reading its input")
					report("the hook is not reading its input, so its blocklist is out of date")
				},
			}
			err := h.run(x.Context, func(ctx context.Context, to io.Writer) error {
				return c.streamChanges(ctx, x.String("after"), program, to)
			})
			if exit, ok := errors.AsType[*exec.ExitError](err); ok {
				report(exit.Error())
			} else if err != nil && !errors.Is(err, control.ErrUnreachable) {
				report(err.Error())
			}
			return err
		},
	}
}

const (
	watchPollTimeout   = 50 * time.Second       // how long one long poll waits for a change
	watchRetryInterval = time.Second            // delay between attempts to reach the agent
	pauseCheckInterval = 250 * time.Millisecond // how often to check whether `off` has paused watching
)

// streamChanges writes blocklist changes until ctx is done or a write fails. While watching is paused, it reports that
// nothing is blocked; `mxshieldctl off` pauses watching if the agent is unreachable. program is the name of the hook
// program, which the agent shows in its status.
func (c *ctl) streamChanges(ctx context.Context, cursor, program string, to io.Writer) error {
	s := changeStreamer{ctl: c, out: bufio.NewWriter(to), program: program}
	for ; ctx.Err() == nil; cursor = "" {
		paused := control.WatchersPaused(c.socket)
		phase, cancel := context.WithCancel(ctx)
		go func() {
			for sleepContext(phase, pauseCheckInterval) && control.WatchersPaused(c.socket) == paused {
			}
			cancel()
		}()
		var err error
		if paused {
			err = s.writeEmptySet(phase)
		} else {
			err = s.poll(phase, cursor)
		}
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// sleepContext waits for d and reports whether d elapsed before ctx was done.
func sleepContext(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

type changeStreamer struct {
	*ctl
	out        *bufio.Writer
	program    string
	hasWritten bool // whether any output was written; from then on, failed connections to the agent are retried
}

// writeEmptySet writes the lines that mean that nothing is blocked, and then waits until ctx is done.
func (s *changeStreamer) writeEmptySet(ctx context.Context) error {
	now := time.Now().UTC()
	err := s.writeChanges(&control.WatchResponse{Changes: []control.Change{{What: block.WatchAll, At: now}, {What: block.WatchNow, At: now}}})
	if err == nil {
		<-ctx.Done()
	}
	return err
}

// poll long-polls the agent and writes the changes after cursor, until ctx is done.
func (s *changeStreamer) poll(ctx context.Context, cursor string) error {
	client := control.NewClient(selectWatchSocket(s.socket), watchPollTimeout+10*time.Second)
	for lost := false; ; {
		var w control.WatchResponse
		query := url.Values{"after": {cursor}, "wait": {fmt.Sprint(int(watchPollTimeout.Seconds()))}, "program": {s.program}}
		err := s.sanitizeResponse(client.Get(ctx, "/v1/watch", query, &w), &w)
		switch {
		case ctx.Err() != nil:
			return nil
		case s.hasWritten && errors.Is(err, control.ErrUnreachable), statusOf(err) == http.StatusServiceUnavailable:
			if !lost {
				fmt.Fprintln(s.err, "the agent is unreachable; waiting to reconnect")
			}
			lost = true
			sleepContext(ctx, watchRetryInterval)
			continue
		case statusOf(err) == http.StatusNotFound:
			return hint.New("run `systemctl restart mxshield-agent`", "the running agent is older than mxshieldctl and does not support watch")
		case err != nil:
			return err
		}
		if err := s.writeChanges(&w); err != nil {
			return err
		}
		cursor = w.Place
		lost = false
	}
}

func (s *changeStreamer) writeChanges(w *control.WatchResponse) error {
	s.hasWritten = true
	for i := range w.Changes {
		if err := s.writeChange(s.out, &w.Changes[i], w.Now); err != nil {
			return err
		}
	}
	return s.out.Flush()
}

// selectWatchSocket returns the path of the watch-only socket if the current user can access that socket but not the
// control socket at path. Otherwise it returns path.
func selectWatchSocket(path string) string {
	if watch := control.WatchSocket(path).Path; unix.Access(path, unix.W_OK) == unix.EACCES && unix.Access(watch, unix.W_OK) == nil {
		return watch
	}
	return path
}

func (c *ctl) writeChange(to io.Writer, ch *control.Change, now time.Time) error {
	if c.jsonMode {
		b, err := json.Marshal(ch)
		if err != nil {
			return err
		}
		_, err = to.Write(append(b, '\n'))
		return err
	}
	if ch.Listed == nil {
		if ch.What == block.WatchFeed {
			return nil // Text output omits feed changes, because they carry no prefixes.
		}
		_, err := fmt.Fprintln(to, ch.What)
		return err
	}
	e := ch.Listed
	seconds := int64(0)
	if !e.Until.IsZero() {
		seconds = max(1, int64(e.Until.Sub(now).Round(time.Second)/time.Second))
	}
	_, err := fmt.Fprintf(to, "%s %s %d %s %s %s %s\n", ch.What, e.Prefix, seconds, e.Scope, e.Cause, quoteIfUnsafe(e.Origin), cmp.Or(formatEntryReason(e), "-"))
	return err
}
