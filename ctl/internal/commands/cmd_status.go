package commands

import (
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/api/offline"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

func statusCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show the state of the filter, logs, DNSBLs and cluster, and any warnings",
		Flags: []cli.Flag{
			boolFlag("long", "also show settings, idle features and internal counters"),
			boolFlag("check", "run as a Nagios plugin: exit with 0 (OK), 1 (WARNING), 2 (CRITICAL) or 3 (UNKNOWN)"),
		},
		Before: c.checkOtherFilters,
		Action: checkArgs("status [--long] [--check]", c.showStatus),
	}
}

// showStatus implements the status command. If the agent is down, it prints what the state file and the kernel reveal,
// and still returns the error.
func (c *ctl) showStatus(cmd *cli.Context) error {
	if cmd.Bool("check") {
		return c.checkHealth(cmd.Context)
	}

	var status control.Status
	agentErr := c.get(cmd.Context, "/v1/status", nil, &status)
	if agentErr == nil {
		status.Warnings = append(status.Warnings, c.takeFilterWarnings()...)
		return c.render(status, func() { printStatus(c.terminal, &status, cmd.Bool("long")) })
	}
	if !isAgentDown(agentErr) || c.jsonMode { // The JSON output has no fields for the offline status.
		return agentErr
	}

	offlineAgent, openErr := offline.OpenForStatus(c.stateDir, c.pins)
	if openErr != nil {
		return wrapOfflineError(agentErr, openErr)
	}
	defer offlineAgent.Close()
	c.printOfflineStatus(offlineAgent)
	c.noticeShown = true // The status has already said how many clients stay blocked.
	return agentErr
}

// printOfflineStatus prints the status that is available while the agent is unreachable.
func (c *ctl) printOfflineStatus(offlineAgent *offline.Agent) {
	field := c.newFieldPrinter("", 12)
	const logHint = ", and check `journalctl -u mxshield-agent`"
	if c.agentHung {
		field("agent", "NOT RESPONDING: %s", hint.Adapt(restartAgentHint+logHint))
	} else {
		field("agent", "UNREACHABLE: %s", hint.Adapt(startAgentHint+logHint))
	}

	field("filter", "%s", formatAttachStatus(offlineAgent))
	if off, _ := control.ReadMarker(c.stateDir); off != nil {
		field("", "turned OFF at %s by %s%s; run `mxshieldctl on` to resume",
			formatTime(off.Since), off.By, quoteInParentheses(off.Reason))
	}
	field("blocks", "%s", formatStillDroppedCount(offlineAgent.Dropped()))

	if offlineAgent.Saved.IsZero() {
		field("state file", "unreadable: %v", offlineAgent.Trouble)
	} else {
		field("state file", "last saved at %s, %s ago",
			formatTime(offlineAgent.Saved), formatDuration(time.Since(offlineAgent.Saved)))
	}
	if n := offlineAgent.PendingChanges(); n > 0 {
		field("queued", "%s, to be applied when the agent starts", hint.Count(n, "manual change", "manual changes"))
	}
}

// formatAttachStatus describes whether the eBPF filter is attached, and to which interfaces.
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
