package check

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// checkInputs prints which logs would be read and why, and which logs were found but would not be read.
func (c *checker) checkInputs(ctx context.Context) {
	logs := c.cfg.Logs
	if logs.None {
		c.printLine("input", "none; blocks come only from peers, DNSBLs and manual commands")
		return
	}
	for _, format := range logs.Formats.Formats {
		if note := format.Note(); note != "" {
			c.printNotes("log format " + format.Name + ", " + note)
		}
	}

	found, err := discover.Logs(ctx, inputs.DiscoverOptions(logs))
	if err != nil {
		c.addError(err)
		return
	}
	forgery := newForgeryCheck(logs, found)

	// These are the logs that the config names.
	var configuredIDs []string
	var opened []stream.Input
	for _, log := range inputs.Configured(logs) {
		input := inputs.OpenInput(log, tail.FileOptions{}, journal.Options{}, nil, nil)
		c.printLine("input", "%s", input.ID())
		c.checkInput(ctx, input, log, forgery)
		configuredIDs = append(configuredIDs, input.ID())
		opened = append(opened, input)
	}

	// The discovered logs are read only if the config lists none.
	if len(logs.Inputs) > 0 {
		for _, log := range found.NotReadBy(configuredIDs) {
			c.printLine(sameSection, "not read: %s (%s): not listed under logs in the config", log.Name(), log.Reason)
		}
		c.checkContent(ctx, opened)
		return
	}

	for i, input := range found.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{}) {
		c.printLine("input", "%s (%s)", input.ID(), found.Inputs[i].Reason)
		log := config.Log{File: found.Inputs[i].File, Journal: strings.Join(found.Inputs[i].Units, ",")}
		c.checkInput(ctx, input, log, forgery)
		opened = append(opened, input)
	}
	c.checkContent(ctx, opened)

	for _, log := range found.SkippedBeside(configuredIDs) {
		c.printLine(sameSection, "not read: %s: %s", log.Name, log.Reason)
	}
	c.printNotes(found.Warnings...)
}

// checkContent prints what is wrong with the lines in the logs.
func (c *checker) checkContent(ctx context.Context, opened []stream.Input) {
	inputs.CheckLoginNames(ctx, opened, c.printLine)
	inputs.CheckFormats(ctx, c.cfg.Logs, opened, c.printLine)
}

// checkInput warns if the agent could not read a log, and says whether local users can forge it.
func (c *checker) checkInput(ctx context.Context, input stream.Input, log config.Log, forgery forgeryCheck) {
	if checkable, ok := input.(interface{ Check() error }); ok {
		err := checkable.Check()
		isNormal := errors.Is(err, fs.ErrNotExist) && discover.MayBeMissing(forgery.inputIDs, input.ID())
		if err != nil && !isNormal {
			c.warn(sameSection, hint.OneLine(err)+"; the agent would wait until this log is available")
		}
	}

	// The user who runs the check may be able to read a home directory that is hidden from the service.
	home := tail.ProtectedHomeDir(log.File)
	if log.File != "" && home != "" && serviceHidesHomes(ctx) {
		c.printNotes(tail.ProtectHomeHint(home))
	}

	for _, line := range forgery.describe(ctx, log) {
		c.printLine(sameSection, "%s", line)
	}
}

// serviceHidesHomes reports whether systemd's ProtectHome hides the home directories from the agent.
func serviceHidesHomes(ctx context.Context) bool {
	if os.Getenv("MXSHIELD_CONTAINER") != "" {
		return false
	}

	switch unitProperty(ctx, "ProtectHome") {
	case "ProtectHome=read-only":
		return false
	case "ProtectHome=no": // `systemctl show` also prints this default for a unit that is not installed yet
		return unitProperty(ctx, "LoadState") != "LoadState=loaded"
	}
	return true
}

// unitProperty returns a property of the agent's systemd unit as "NAME=VALUE", or "" on error.
func unitProperty(ctx context.Context, name string) string {
	out, err := privsep.Command(ctx, "systemctl", "show", "--property="+name, "mxshield-agent.service").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}
