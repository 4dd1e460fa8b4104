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
	"os"
	"os/exec"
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
			err := feed(ctx, x.Args().Slice(), c.out, c.err, func(ctx context.Context, to io.Writer) error {
				return c.follow(ctx, x.String("after"), program, to)
			})
			if err != nil && !errors.Is(err, control.ErrUnreachable) {
				// If the agent does not take the report, the error is still printed.
				failure := control.WatchFailure{Program: program, Error: strings.TrimPrefix(err.Error(), program+" ended: ")}
				_ = control.NewClient(watchSocket(c.socket), time.Second).Post(x.Context, "/v1/watch/failure", failure, new(control.Done))
			}
			return err
		},
	}
}

// feed runs a program, and has write write to its standard input until one of them ends.
func feed(ctx context.Context, program []string, stdout, stderr io.Writer, write func(context.Context, io.Writer) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := exec.CommandContext(ctx, program[0], program[1:]...)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	cmd.Cancel = in.Close // a program that reads its input to the end ends by itself
	cmd.WaitDelay = 5 * time.Second
	if err := cmd.Start(); err != nil {
		return hint.Add(fmt.Errorf("start the program: %w", err), "the program is the first word behind --")
	}
	written := make(chan error, 1)
	go func() {
		err := write(ctx, in)
		cancel()
		written <- err
	}()
	ended := cmd.Wait()
	stopped := ctx.Err() != nil
	cancel()
	if err := <-written; err != nil && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, os.ErrClosed) {
		return err
	}
	if ended != nil && !stopped {
		return fmt.Errorf("%s ended: %w", program[0], ended)
	}
	return nil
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
