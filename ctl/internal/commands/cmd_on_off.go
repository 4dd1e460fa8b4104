package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
)

// This file implements the emergency switch. Stopping the agent does not stop the dropping of packets, because the eBPF
// filter and its maps are pinned in the kernel. The off command therefore has to work without the agent too. If the
// agent does not respond, the command does the agent's three steps itself:
//
//   - It writes a marker file, which keeps a restarted agent from attaching the filter.
//   - It detaches the filter, and records the interfaces in the marker file.
//   - It pauses the watchers: the `mxshieldctl watch` processes that copy the blocks to other firewalls.
//
// The on command reverses these steps.

// offCommandTimeout is how long the off command waits for the agent before it detaches the eBPF program itself. An
// operator who is locked out must not wait for a hung agent. The on command is not urgent and uses the normal timeout.
const offCommandTimeout = 3 * time.Second

func offCommand(c *ctl) *cli.Command {
	flags := []cli.Flag{
		reasonFlag,
		boolFlag("purge", "also remove the pinned BPF maps and programs (fixes stale or foreign pins)"),
	}
	return &cli.Command{
		Name:  "off",
		Usage: "stop dropping packets on this node until `on` (works without the agent)",
		Description: "Detaches the eBPF filter from all interfaces. " +
			"The filter stays detached even if the agent restarts.\n" +
			"Also removes the filters that stopped agents with --dir have left, and fails if such a filter remains.\n" +
			"Those agents stay off until `mxshieldctl --dir DIR on`.\n" +
			"Watch hooks receive an empty blocklist. " +
			"Other nodes of the cluster keep dropping packets. Blocks are kept.\n" +
			"With --purge, the pinned BPF maps are also removed unless an agent is using them; " +
			"the agent rebuilds them from the state file.",
		Flags:  append(flags, locationFlags()...),
		Action: checkArgs("off [--reason TEXT] [--purge]", c.switchOff),
	}
}

func onCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:   "on",
		Usage:  "resume dropping packets after `off` (works without the agent)",
		Flags:  locationFlags(),
		Action: checkArgs("on", c.switchOn),
	}
}

// switchOff implements the off command.
func (c *ctl) switchOff(cmd *cli.Context) error {
	done, err := c.switchOwnFilterOff(cmd)
	othersErr := c.removeOtherFilters(cmd.String("reason"))
	if othersErr != nil { // the agent does not know the other filters
		done.Words = strings.Replace(done.Words, "filtering is off", "another filter remains, but this one is off", 1)
	}

	if err == nil {
		err = c.renderDone(done)
	}
	return errors.Join(err, othersErr)
}

// switchOwnFilterOff asks the agent first. A purge is always done by this process.
func (c *ctl) switchOwnFilterOff(cmd *cli.Context) (done control.Done, _ error) {
	c.client = control.NewClient(c.socket, offCommandTimeout)
	wantsPurge := cmd.Bool("purge")
	reason := cmd.String("reason")

	// A clsact filter outlasts a deleted --dir. Do not create the directory again for the marker file.
	if _, err := os.Stat(c.dir); c.dir != "" && errors.Is(err, fs.ErrNotExist) {
		detached, detachErr := bpf.Off(c.pins, wantsPurge)
		if len(detached) == 0 || detachErr != nil {
			return done, cmp.Or(detachErr, err)
		}
		return control.Done{Words: formatAttachments("detached from", detached)}, nil
	}

	agentErr := c.post(cmd.Context, "/v1/off", control.OffRequest{Reason: reason}, &done)
	if agentErr == nil && !wantsPurge {
		// An unprivileged agent cannot reach the filter of an earlier one whose pins are below another mount.
		return done, bpf.Uncover(c.pins)
	}

	// Skip the purge if an agent is using the pinned BPF objects, because the agent would pin them again.
	purge := wantsPurge && !errors.Is(bpf.InUse(c.pins), bpf.ErrInUse)
	detached, markerErr, detachErr := detachWithoutAgent(c.stateDir, c.pins, reason, purge)

	// Pause the watchers in place of the agent. Their hooks must stop dropping even if detaching has failed.
	var pauseErr error
	if agentErr != nil {
		pauseErr = pauseWatchers(cmd.Context, c.socket)
	}

	if detachErr != nil {
		return done, wrapPermissionError("turn filtering off", detachErr)
	}
	if wantsPurge && !purge {
		return done, newRejectedError("stop the agent first: systemctl stop mxshield-agent; mxshieldctl off --purge",
			"the filter is detached, but the pinned BPF objects were not removed because an agent is using them")
	}

	// Filtering is off. Report anything that may still drop packets or turn it on again.
	agentState := "the agent is running"
	if agentErr != nil {
		agentState = "the agent is unreachable"
	}
	done.Words = fmt.Sprintf("filtering is off: %s; %s; run `mxshieldctl on` to resume\n"+
		"this applies only to this node; other nodes of a cluster keep dropping packets",
		formatAttachments("detached from", detached), agentState)
	if len(detached) == 0 && agentErr != nil && c.dir == "" {
		done.Words += "\nno attached filter was found in " + c.pins +
			"; if the config sets another pins directory, pass it with --pins"
	}
	if markerErr != nil {
		done.Words += "\nWARNING: " + control.OffNotSavedWarning + ": " + markerErr.Error()
	}
	if pauseErr != nil {
		const warning = "watch hooks may still drop packets; stop them with `systemctl stop 'mxshield-watch@*'`"
		done.Words += "\nWARNING: " + hint.Adapt(warning) + ": " + pauseErr.Error()
	}
	if purge {
		done.Words += "\nthe pinned BPF objects were removed; " +
			"the agent rebuilds them from the state file when it starts"
	}
	return done, nil
}

// pauseWatchers creates the file that pauses all running watch commands, and returns once they have had time to notice
// it. It retries because systemd deletes the file whenever the agent exits, which can happen at any moment in a crash
// loop.
func pauseWatchers(ctx context.Context, socket string) error {
	const attempts = 5
	for range attempts {
		if err := control.PauseWatchers(socket); err != nil {
			return err
		}
		// A watcher looks for the file once every pauseCheckInterval, so the file must last a little longer.
		if !sleepContext(ctx, pauseCheckInterval*3/2) {
			return ctx.Err()
		}
		if control.WatchersPaused(socket) {
			return nil
		}
	}
	return errors.New("the agent's runtime directory keeps being deleted")
}

// detachWithoutAgent detaches the eBPF programs directly, and removes their pins if purge is set. It first writes the
// marker file, so that an agent that starts at the same moment stays detached. A failure to write that file is returned
// as markerErr and does not prevent detaching, because a full disk must not keep an operator locked out.
func detachWithoutAgent(stateDir, pins, reason string, purge bool) (detached []bpf.Attachment, markerErr, err error) {
	marker := &control.Marker{Off: control.Off{Since: time.Now(), By: currentUser(), Reason: reason}}
	if old, err := control.ReadMarker(stateDir); err == nil && old != nil {
		marker.Interfaces = old.Interfaces // An earlier `off` has already detached these.
	}
	markerErr = control.WriteMarker(stateDir, marker)

	// Detach, and record the interfaces to which `on` must reattach the programs.
	detached, err = bpf.Off(pins, purge)
	for _, a := range detached {
		marker.Interfaces = append(marker.Interfaces, control.Interface{Name: a.Interface, Mode: string(a.Mode)})
	}
	if purge {
		// A purge leaves no pinned program for `on` to reattach.
		marker.Interfaces = nil
	}
	if markerErr == nil && (len(detached) > 0 || purge) {
		markerErr = control.WriteMarker(stateDir, marker)
	}

	// A permission error on the marker file means that the user is not root, so report it as a failure. bpf.Off returns
	// the same error, but only if a program is attached.
	if errors.Is(markerErr, fs.ErrPermission) {
		return detached, nil, errors.Join(err, markerErr)
	}
	return detached, markerErr, err
}

// wrapPermissionError replaces a permission error with a single message that suggests sudo. It returns other errors
// unchanged.
func wrapPermissionError(task string, err error) error {
	if isPermissionError(err) {
		return hint.New("run "+sudoCommandLine(), "root privileges are required to %s", task)
	}
	return err
}

// formatAttachments returns verb followed by the interfaces, such as "detached from eth0, eth1".
func formatAttachments(verb string, list []bpf.Attachment) string {
	if len(list) == 0 {
		return "no filter was attached"
	}
	var names []string
	for _, a := range list {
		names = append(names, a.Interface)
	}
	return verb + " " + strings.Join(names, ", ")
}

// switchOn implements the on command. It acts without the agent only if the agent is unreachable.
func (c *ctl) switchOn(cmd *cli.Context) error {
	var done control.Done
	err := c.post(cmd.Context, "/v1/on", struct{}{}, &done)
	if err == nil {
		return c.renderDone(done)
	}

	// A control.Error is a response of the running agent, unless it matches ErrUnreachable, as after a timeout.
	_, isResponse := errors.AsType[*control.Error](err)
	if errors.Is(err, errAgentBusy) || isResponse && !errors.Is(err, control.ErrUnreachable) {
		return err
	}

	done.Words, err = c.attachWithoutAgent()
	if err != nil {
		return wrapPermissionError("turn filtering on", err)
	}
	return c.renderDone(done)
}

// attachWithoutAgent resumes the watchers, removes the marker file, and reattaches the pinned eBPF programs to the
// interfaces that the file names. It returns a message that describes the result.
func (c *ctl) attachWithoutAgent() (string, error) {
	marker, err := control.ReadMarker(c.stateDir)
	if err != nil {
		return "", err
	}
	if err := control.ResumeWatchers(c.socket); err != nil {
		return "", err
	}

	if marker == nil {
		return "filtering was not off, but the agent is unreachable; start mxshield-agent to attach the filter", nil
	}

	var want []bpf.Attachment
	for _, iface := range marker.Interfaces {
		want = append(want, bpf.Attachment{Interface: iface.Name, Mode: bpf.Mode(iface.Mode)})
	}
	if err := control.RemoveMarker(c.stateDir); err != nil {
		return "", err
	}
	if len(want) == 0 {
		return "filtering is enabled again; start mxshield-agent to attach the filter", nil
	}

	attached, err := bpf.On(c.pins, want)
	if err != nil {
		return "", fmt.Errorf("filtering is enabled again, but the filter cannot be attached without the agent: %w",
			err)
	}
	return "filtering is on: " + formatAttachments("attached to", attached) + " with the existing blocks; " +
		"the agent is unreachable, so start mxshield-agent to block new clients", nil
}
