package check

import (
	"context"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/logs/discover"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// checkInputs prints which logs would be read and why, and which logs were found but would not be read.
func (c *checker) checkInputs(ctx context.Context) error {
	cfg := c.cfg
	p := c.printLine
	if cfg.Logs.None {
		p("input", "none; blocks come only from peers, DNSBLs and manual commands")
		return nil
	}
	for _, f := range cfg.Logs.Formats.Formats {
		if note := f.Note(); note != "" {
			p("", "note: log format %s, %s", f.Name, note)
		}
	}
	var named []string
	var opened []stream.Input
	for _, l := range append(inputs.CustomFormatLogs(cfg.Logs), cfg.Logs.Inputs...) {
		in := inputs.OpenInput(l, tail.FileOptions{}, journal.Options{}, nil, nil)
		p("input", "%s", in.ID())
		c.checkInput(in)
		checkProtectHome(ctx, l.File, p)
		named = append(named, in.ID())
		opened = append(opened, in)
	}
	found, err := discover.Logs(ctx, inputs.DiscoverOptions(cfg.Logs))
	if err != nil {
		return err
	}
	if len(cfg.Logs.Inputs) > 0 {
		for _, f := range found.NotReadBy(named) {
			p("", "not read: %s (%s): not listed under logs in the config", f.Name(), f.Reason)
		}
		inputs.CheckLoginNames(ctx, opened, p)
		inputs.CheckFormats(ctx, cfg.Logs, opened, p)
		return nil
	}
	automatic := found.Open(tail.FileOptions{}, tail.GlobOptions{}, journal.Options{})
	opened = append(opened, automatic...)
	for i, in := range automatic {
		p("input", "%s (%s)", in.ID(), found.Inputs[i].Reason)
		c.checkInput(in)
		checkProtectHome(ctx, found.Inputs[i].File, p)
	}
	inputs.CheckLoginNames(ctx, opened, p)
	inputs.CheckFormats(ctx, cfg.Logs, opened, p)
	for _, l := range found.Skipped {
		p("", "not read: %s: %s", l.Name, l.Reason)
	}
	for _, n := range append(found.Warnings, found.Notes...) {
		p("", "note: %s", n)
	}
	return nil
}

func (c *checker) checkInput(in stream.Input) {
	if checkable, ok := in.(interface{ Check() error }); ok {
		if err := checkable.Check(); err != nil {
			c.warn("", hint.OneLine(err)+"; the agent would wait until this log is available")
		}
	}
}

// checkProtectHome warns about a log in a home directory, which systemd's ProtectHome hides from the service although
// the user who runs the check can read it.
func checkProtectHome(ctx context.Context, path string, p func(name, format string, a ...any)) {
	home := tail.ProtectedHomeDir(path)
	inImage := os.Getenv("MXSHIELD_CONTAINER") != ""
	if path == "" || home == "" || inImage {
		return
	}
	out, err := privsep.Command(ctx, "systemctl", "show", "--property=ProtectHome", "mxshield-agent.service").Output()
	if set := strings.TrimSpace(string(out)); err == nil && (set == "ProtectHome=no" && isUnitInstalled(ctx) || set == "ProtectHome=read-only") {
		return
	}
	p("", "note: %s", tail.ProtectHomeHint(home))
}

// isUnitInstalled reports whether systemd has loaded the agent's unit. Callers that read the unit's properties must
// check this, because `systemctl show` prints defaults even for a unit that does not exist.
func isUnitInstalled(ctx context.Context) bool {
	out, err := privsep.Command(ctx, "systemctl", "show", "--property=LoadState", "mxshield-agent.service").Output()
	return err == nil && strings.TrimSpace(string(out)) == "LoadState=loaded"
}
