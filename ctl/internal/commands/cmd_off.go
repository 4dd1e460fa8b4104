package commands

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/bpf"
)

// agentPatience is how long off waits for the agent before it does it itself: somebody who is locked out must not
// wait for an agent that hangs. Nothing is urgent about on.
const agentPatience = 3 * time.Second

func rescueCommands(c *ctl) []*cli.Command {
	return []*cli.Command{
		{
			Name: "off", Usage: "stop dropping on this host now, with or without an agent, until `on`",
			Description: "Detaches the program from all interfaces and leaves a marker, so that an agent that starts stays detached.\nWatch hooks get an empty set. Other hosts of the cluster keep dropping.\nBlocks are kept. With --purge the pinned maps go too, unless an agent is using them: the next one fills new ones from its state file.",
			Flags: append([]cli.Flag{
				reasonFlag,
				&cli.BoolFlag{Name: "purge", Usage: "remove the pinned maps and programs too (mends foreign or stale pins)"},
			}, places()...),
			Action: func(x *cli.Context) error {
				if err := args(x, 0, 0, "off [--reason TEXT] [--purge]"); err != nil {
					return err
				}
				return switchOff(c, x)
			},
		},
		{
			Name: "on", Usage: "end `off`: attach again, with or without an agent", Flags: places(),
			Action: func(x *cli.Context) error {
				if err := args(x, 0, 0, "on"); err != nil {
					return err
				}
				return switchOn(c, x)
			},
		},
	}
}

func switchOff(c *ctl, x *cli.Context) error {
	client := control.NewClient(c.socket, agentPatience)
	var d control.Done
	err := c.post(x.Context, client, "/v1/off", control.OffRequest{Reason: x.String("reason")}, &d)
	if err == nil && !x.Bool("purge") {
		return c.show(d, func() { fmt.Fprintln(c.out, d.Words) })
	}
	agent := "no agent answered"
	if err == nil {
		agent = "the agent is detached too"
	}
	// Beside an agent that runs a purge mends nothing: the agent pins the old objects again.
	purge := x.Bool("purge") && !errors.Is(bpf.InUse(c.pins), bpf.ErrInUse)
	was, unwritten, oerr := detachAlone(c, x.String("reason"), purge)
	var unpaused error
	if err != nil {
		unpaused = pauseWatchers(x.Context, c.socket)
	}
	if oerr != nil {
		return onlyRoot("take the shield off without an agent", oerr)
	}
	if x.Bool("purge") && !purge {
		return refused("stop the agent first: systemctl stop mxshield-agent; mxshieldctl off --purge", "the shield is off, but its pinned objects stay: an agent is using them")
	}
	d.Words = fmt.Sprintf("off: %s; %s; `mxshieldctl on` ends it\nthis applies to this host only: other hosts of a cluster keep dropping", fromWhere("detached from", was), agent)
	if len(was) == 0 && err != nil {
		d.Words += fmt.Sprintf("\nnothing of mxshield is attached by way of %s: if the config has other pins, name them with --pins", c.pins)
	}
	if unwritten != nil {
		d.Words += "\nWARNING: " + control.OffUntilStart + ": " + unwritten.Error()
	}
	if unpaused != nil {
		d.Words += "\nWARNING: watch hooks may still drop packets; stop them with `systemctl stop 'mxshield-watch@*'`: " + unpaused.Error()
	}
	if purge {
		d.Words += "\nthe pinned objects are gone; an agent that starts makes new ones and fills them from its state file"
	}
	return c.show(d, func() { fmt.Fprintln(c.out, d.Words) })
}

// pauseWatchers returns when the watchers have had time to notice the pause. systemd deletes its file whenever the agent ends, which in a
// crash loop may be at any moment.
func pauseWatchers(ctx context.Context, socket string) error {
	for range 5 {
		if err := control.PauseWatchers(socket); err != nil {
			return err
		}
		if !sleep(ctx, pauseInterval*3/2) || control.WatchersPaused(socket) {
			return ctx.Err()
		}
	}
	return errors.New("the agent's runtime directory is deleted again and again")
}

// detachAlone takes the programs off by itself. The marker comes first: an agent that starts in this instant must find it. unwritten is
// why there is none: nobody who is locked out waits for a full disk.
func detachAlone(c *ctl, reason string, purge bool) (was []bpf.Attachment, unwritten, err error) {
	m := &control.Marker{Off: control.Off{Since: time.Now(), By: control.UserWords(uint32(os.Getuid())), Reason: reason}}
	if old, err := control.ReadMarker(c.stateDir); err == nil && old != nil {
		m.Interfaces = old.Interfaces
	}
	unwritten = control.WriteMarker(c.stateDir, m)
	was, err = bpf.Off(c.pins, purge)
	for _, a := range was {
		m.Interfaces = append(m.Interfaces, control.Interface{Name: a.Interface, Mode: string(a.Mode)})
	}
	if purge {
		m.Interfaces = nil // nothing is left that `on` could attach without an agent
	}
	if unwritten == nil && (len(was) > 0 || purge) {
		unwritten = control.WriteMarker(c.stateDir, m)
	}
	if errors.Is(unwritten, fs.ErrPermission) { // not root: bpf says the same where something is attached
		return was, nil, errors.Join(err, unwritten)
	}
	return was, unwritten, err
}

// onlyRoot says once, and in the words of this program, that a right is missing.
func onlyRoot(what string, err error) error {
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, bpf.ErrPermission) {
		return hint.New(asRoot(), "only root can %s", what)
	}
	return err
}

func fromWhere(verb string, list []bpf.Attachment) string {
	if len(list) == 0 {
		return "nothing was attached"
	}
	var names []string
	for _, a := range list {
		names = append(names, a.Interface)
	}
	return verb + " " + strings.Join(names, ", ")
}

func switchOn(c *ctl, x *cli.Context) error {
	var d control.Done
	err := c.post(x.Context, c.client, "/v1/on", struct{}{}, &d)
	var answer *control.Error
	switch {
	case err == nil:
		return c.show(d, func() { fmt.Fprintln(c.out, d.Words) })
	case !errors.Is(err, control.ErrUnreachable) && errors.As(err, &answer): // or is busy
		return err // the agent is there and says why it cannot
	}
	if d.Words, err = attachAlone(c); err != nil {
		return onlyRoot("put the shield on without an agent", err)
	}
	return c.show(d, func() { fmt.Fprintln(c.out, d.Words) })
}

// attachAlone puts the programs back by itself, and says what came of it.
func attachAlone(c *ctl) (string, error) {
	m, err := control.ReadMarker(c.stateDir)
	if err != nil {
		return "", err
	}
	if err := control.ResumeWatchers(c.socket); err != nil {
		return "", err
	}
	if m == nil {
		return "it was not off; no agent answered, start mxshield-agent to attach", nil
	}
	var want []bpf.Attachment
	for _, i := range m.Interfaces {
		want = append(want, bpf.Attachment{Interface: i.Name, Mode: bpf.Mode(i.Mode)})
	}
	if err := control.RemoveMarker(c.stateDir); err != nil {
		return "", err
	}
	if len(want) == 0 {
		return "on: the marker is gone; start mxshield-agent to attach", nil
	}
	got, err := bpf.On(c.pins, want)
	if err != nil {
		return "", fmt.Errorf("the marker is gone, but attaching without an agent failed: %w", err)
	}
	return fmt.Sprintf("on: %s with the blocks that were there; no agent answered, start mxshield-agent for new ones", fromWhere("attached to", got)), nil
}
