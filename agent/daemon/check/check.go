// Package check implements `mxshield-agent check`. It prints what the agent would do with a config, and what is wrong
// with it. It changes nothing.
//
// The output has sections with a heading on the left. A Report for `-o json` has these lines and further details:
//
//	config         /etc/mxshield/mxshield.yaml
//	interface      eth0: native XDP, falling back to tcx
//	result         OK: the agent can start with this config
//
// An error makes the command fail. A warning or a note does not.
package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/containers"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
	"github.com/mxshield/mxshield/agent/ops/responder"
)

// Run prints what the agent would do with this config and why, followed by the warnings of the running agent. It
// returns the same information as a Report, and the errors that it found. It changes nothing.
func Run(ctx context.Context, cfg *config.Config, path string, out io.Writer) (Report, error) {
	c := checker{cfg: cfg, configPath: path, out: out}
	c.containers = containers.Find(ctx, containers.Options{
		Ports:         cfg.Ports,
		Interfaces:    cfg.Interfaces,
		OwnDomains:    cfg.OwnDomains,
		DiscoversLogs: cfg.Logs.AreDiscovered(),
	})
	defer c.containers.Close()

	var statusErr error
	c.agentStatus, statusErr = fetchAgentStatus(ctx, cfg)

	// The order of the calls is the order of the output.
	c.checkDatapath()
	c.checkKernel()
	if cfg.Limits.Flood {
		c.checkFloodProtection(ctx)
	}
	c.checkInputs(ctx)
	c.printScoring()
	c.checkAllowlist(ctx)
	c.checkOwnDomains(ctx)
	c.checkDNSBLs(ctx)
	c.checkIntegrations()
	c.checkNotifications(ctx)
	c.checkFeeds(ctx)
	c.printPreAccept()
	if cfg.TellBlocked.Enabled {
		c.printLine("told", "%s", responder.DescribePlan(ctx, cfg))
	}
	c.printPaths()
	c.checkFail2ban(ctx)
	c.checkDovecot(ctx)
	c.printAgentStatus(statusErr)

	switch n := len(c.errs); {
	case n > 0: // the caller prints the errors and exits
		c.printLine("result", "%s to fix:", hint.Count(n, "error", "errors"))
	case c.cannotLoadBPF:
		c.printLine("result", "the config is valid, but this user cannot start the agent on this host; "+
			"see the kernel warnings above")
	default:
		c.report.CanStart = true
		c.printLine("result", "OK: the agent can start with this config")
	}
	return c.report, errors.Join(c.errs...)
}

// A checker prints what the agent would do, section by section, and collects errors.
type checker struct {
	cfg         *config.Config
	configPath  string
	containers  *containers.Tracker
	out         io.Writer
	agentStatus *control.Status // status of the running agent, or nil if none responds

	report        Report
	errs          []error
	cannotLoadBPF bool // this process could not load the BPF program
}

// sameSection is the section name of a line that continues the current section.
const sameSection = ""

// printLine prints a line and adds it to the report. It starts a section with the given name, or continues the current
// one if the name is sameSection.
func (c *checker) printLine(section, format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	c.report.add(section, line)
	c.printText(section, line)
}

// printText prints a line without adding it to the report.
func (c *checker) printText(section, line string) {
	heading := cmp.Or(sectionLabels[section], section)
	textwrap.PrintField(c.out, fmt.Sprintf("%-14s ", heading), line)
}

// warn is like printLine, and also adds the text to the warnings of the report.
func (c *checker) warn(section, text string) {
	c.printLine(section, "WARNING: %s", text)
	c.report.Warnings = append(c.report.Warnings, text)
}

// printNotes adds remarks to the current section.
func (c *checker) printNotes(notes ...string) {
	for _, note := range notes {
		c.printLine(sameSection, "note: %s", note)
	}
}

// addError records err, unless it is nil.
func (c *checker) addError(err error) {
	if err != nil {
		c.errs = append(c.errs, err)
	}
}

// printPaths prints where the agent stores its data, and whether filtering is switched off.
func (c *checker) printPaths() {
	c.printLine("state", "%s", c.cfg.StatePath)
	c.printLine("socket", "%s", c.cfg.Socket)
	c.printLine("pins", "%s", c.cfg.Pins)

	marker, err := control.ReadMarker(filepath.Dir(c.cfg.StatePath))
	if err == nil && marker != nil {
		c.printLine("OFF", "filtering was turned off at %s by %s and stays off until you run `mxshieldctl on`",
			control.LocalTime(marker.Since), marker.By)
	}
}
