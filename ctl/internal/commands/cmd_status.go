package commands

import (
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/offline"
)

func statusCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show the state of the filter, logs, DNSBLs and cluster, and any warnings",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "long", Usage: "also show settings, idle features and internal counters"},
			&cli.BoolFlag{
				Name:  "check",
				Usage: "run as a Nagios plugin: exit with 0 (OK), 1 (WARNING), 2 (CRITICAL) or 3 (UNKNOWN)",
			},
		},
		Action: withArgs(0, 0, "status [--long] [--check]", c.showStatus),
	}
}

func (c *ctl) showStatus(cmd *cli.Context) error {
	if cmd.Bool("check") {
		return c.checkHealth(cmd.Context)
	}

	err := show(cmd.Context, c, "/v1/status", nil, func(to *terminal, s *control.Status) {
		printStatus(to, s, cmd.Bool("long"))
	})
	if !isAgentDown(err) || c.jsonMode { // The JSON output has no fields for the offline status.
		return err
	}

	offlineAgent, openErr := offline.Open(c.stateDir, c.pins, "")
	if openErr != nil {
		return wrapOfflineError(err, openErr)
	}
	defer offlineAgent.Close()
	c.printOfflineStatus(offlineAgent)
	c.fallback.noticeShown = true
	return err
}

// printOfflineStatus prints the status that is available while the agent is unreachable.
func (c *ctl) printOfflineStatus(a *offline.Agent) {
	p := c.newFieldPrinter("", 12)
	const logHint = ", and check `journalctl -u mxshield-agent`"
	if c.agentHung {
		p("agent", "NOT RESPONDING: %s", hint.Adapt(restartAgentHint+logHint))
	} else {
		p("agent", "UNREACHABLE: %s", hint.Adapt(startAgentHint+logHint))
	}

	p("filter", "%s", formatAttachStatus(a))
	if off, _ := control.ReadMarker(c.stateDir); off != nil {
		p("", "turned OFF at %s by %s%s; run `mxshieldctl on` to resume",
			formatTime(off.Since), off.By, quoteInParentheses(off.Reason))
	}
	p("blocks", "%s", formatStillDroppedCount(a.Dropped()))

	if a.Saved.IsZero() {
		p("state file", "unreadable: %v", a.Trouble)
	} else {
		p("state file", "last saved at %s, %s ago", formatTime(a.Saved), formatDuration(time.Since(a.Saved)))
	}
	if n := a.PendingChanges(); n > 0 {
		p("queued", "%s, to be applied when the agent starts", hint.Count(n, "manual change", "manual changes"))
	}
}

func formatAttachStatus(offlineAgent *offline.Agent) string {
	attached, err := offlineAgent.Attached()
	switch {
	case err != nil:
		return fmt.Sprintf("cannot determine whether the filter is attached: %v", err)
	case len(attached) == 0:
		return "NOT attached: no packets are dropped"
	}

	var names []string
	for _, a := range attached {
		names = append(names, fmt.Sprintf("%s (%s)", a.Interface, a.Mode))
	}
	return "attached to " + strings.Join(names, ", ") + "; keeps dropping packets without the agent"
}
