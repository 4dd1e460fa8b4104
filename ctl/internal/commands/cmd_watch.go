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
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func watchCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "watch", Usage: "print who is blocked, freed and allowed, as it happens", ArgsUsage: "[-- PROGRAM ARGUMENTS...]",
		Description: "A line is WHAT PREFIX SECONDS SCOPE CAUSE HOST REASON. WHAT is block, allow or clear. 0 SECONDS is no end.\n" +
			"The line `all` comes first: forget everything you know. All blocks in force follow, and then the line `now`.\n" +
			"In a dry run and after `off` the set is empty.\n" +
			"PROGRAM gets the lines on its standard input. The command ends when PROGRAM does. `mxshieldctl manual watch` has examples.",
		Flags: []cli.Flag{&cli.StringFlag{Name: "after", Usage: "go on behind the `PLACE` of a line of -o json"}},
		Action: func(x *cli.Context) error {
			ctx, stop := signal.NotifyContext(x.Context, syscall.SIGINT, syscall.SIGTERM)
			defer stop()
			if x.NArg() == 0 {
				return c.follow(ctx, x.String("after"), "", c.out)
			}
			program := x.Args().First()
			report := func(reason string) { // if the agent does not take it, the reason is still printed
				failure := control.WatchFailure{Program: program, Error: reason}
				_ = control.NewClient(watchSocket(c.socket), time.Second).Post(x.Context, "/v1/watch/failure", failure, new(control.Done))
			}
			h := watchHook{args: x.Args().Slice(), stdout: c.out, stderr: c.err, stallTimeout: hookStallTimeout, stalled: func() {
				fmt.Fprintln(c.err, program, "does not read its input")
				report("it does not read its input, so its blocks are out of date")
			}}
			err := h.run(ctx, func(ctx context.Context, to io.Writer) error { return c.follow(ctx, x.String("after"), program, to) })
			if err != nil && !errors.Is(err, control.ErrUnreachable) {
				report(strings.TrimPrefix(err.Error(), program+" ended: "))
			}
			return err
		},
	}
}

const (
	watchWaits    = 50 * time.Second       // for a change
	watchAgain    = time.Second            // between attempts to reach the agent
	pauseInterval = 250 * time.Millisecond // between checks whether `off` has paused the watchers
)

// follow writes changes until ctx ends or the reader goes away. It reports an empty set while `off` has paused the watchers, which it does
// if the agent does not answer. program is the name of the hook, for the agent's status.
func (c *ctl) follow(ctx context.Context, place, program string, to io.Writer) error {
	f := follower{ctl: c, out: bufio.NewWriter(to), program: program}
	for ; ctx.Err() == nil; place = "" {
		paused := control.WatchersPaused(c.socket)
		phase, cancel := context.WithCancel(ctx)
		go func() {
			for sleep(phase, pauseInterval) && control.WatchersPaused(c.socket) == paused {
			}
			cancel()
		}()
		var err error
		if paused {
			err = f.writeEmptySet(phase)
		} else {
			err = f.poll(phase, place)
		}
		if cancel(); err != nil {
			return err
		}
	}
	return nil
}

// sleep reports whether d has passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

type follower struct {
	*ctl
	out     *bufio.Writer
	program string
	started bool // it has written a set, so it waits for an agent that does not answer
}

// writeEmptySet writes the empty set and waits until ctx ends.
func (f *follower) writeEmptySet(ctx context.Context) error {
	now := time.Now().UTC()
	err := f.write(&control.Watched{Changes: []control.Change{{What: block.WatchAll, At: now}, {What: block.WatchNow, At: now}}})
	if err == nil {
		<-ctx.Done()
	}
	return err
}

// poll writes the agent's changes after place until ctx ends.
func (f *follower) poll(ctx context.Context, place string) error {
	client := control.NewClient(watchSocket(f.socket), watchWaits+10*time.Second)
	for lost := false; ; {
		var w control.Watched
		query := url.Values{"after": {place}, "wait": {fmt.Sprint(int(watchWaits.Seconds()))}, "program": {f.program}}
		err := f.tame(client.Get(ctx, "/v1/watch", query, &w), &w)
		var answer *control.Error
		switch {
		case ctx.Err() != nil:
			return nil
		case f.started && errors.Is(err, control.ErrUnreachable), errors.As(err, &answer) && answer.Status == http.StatusServiceUnavailable:
			if !lost {
				fmt.Fprintln(f.err, "no agent answers; waiting for one")
			}
			lost = true
			sleep(ctx, watchAgain)
			continue
		case errors.As(err, &answer) && answer.Status == http.StatusNotFound:
			return hint.New("systemctl restart mxshield-agent", "the agent is older than this program, and cannot be watched")
		case err != nil:
			return err
		}
		if err := f.write(&w); err != nil {
			return err
		}
		place, lost = w.Place, false
	}
}

func (f *follower) write(w *control.Watched) error {
	f.started = true
	for i := range w.Changes {
		if err := f.writeChange(f.out, &w.Changes[i], w.Now); err != nil {
			return err
		}
	}
	return f.out.Flush()
}

// watchSocket is the socket for watching, if this user may not use the given one.
func watchSocket(path string) string {
	if watch := control.WatchSocket(path).Path; unix.Access(path, unix.W_OK) == unix.EACCES && unix.Access(watch, unix.W_OK) == nil {
		return watch
	}
	return path
}

func (c *ctl) writeChange(to io.Writer, ch *control.Change, now time.Time) error {
	if c.json {
		b, err := json.Marshal(ch)
		if err != nil {
			return err
		}
		_, err = to.Write(append(b, '\n'))
		return err
	}
	if ch.Listed == nil {
		if ch.What == block.WatchFeed {
			return nil // its prefixes are not told, and a line is about one
		}
		_, err := fmt.Fprintln(to, ch.What)
		return err
	}
	e, seconds := ch.Listed, int64(0)
	if !e.Until.IsZero() {
		seconds = max(1, int64(e.Until.Sub(now).Round(time.Second)/time.Second))
	}
	_, err := fmt.Fprintf(to, "%s %s %d %s %s %s %s\n", ch.What, e.Prefix, seconds, e.Scope, e.Cause, plain(e.Origin), cmp.Or(rowReason(e), "-"))
	return err
}
