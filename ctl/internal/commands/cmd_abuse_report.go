package commands

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

func abuseReportCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "report",
		Usage:     "report an attacker or a spam message to the network's abuse contact",
		ArgsUsage: "ADDR|FILE|-",
		Description: "Drafts an abuse report about the IP address ADDR, or about the spam message in FILE, " +
			"which must include its headers.\n" +
			"The report is only printed unless --send is given. On a terminal, --send prompts for confirmation.",
		Flags: []cli.Flag{
			boolFlag("send", "send the report"),
			stringFlag("to", "send the report to `EMAIL` instead of the network's abuse contact"),
			boolFlag("yes", "do not prompt for confirmation"),
		},
		Action: checkArgs("report ADDR|FILE|- [--send] [--to EMAIL]", c.runAbuseReport),
	}
}

// runAbuseReport implements the report command in two requests. The first makes the agent draft the report. The second,
// which needs --send, names that draft, so the agent sends exactly what the user has seen.
func (c *ctl) runAbuseReport(cmd *cli.Context) error {
	var report control.AbuseReport
	if err := c.draftAbuseReport(cmd, &report); err != nil {
		return err
	}
	canBeSent := report.Earlier == "" // Otherwise Earlier explains why not.

	if !cmd.Bool("send") {
		return c.render(report, func() {
			printAbuseReport(c.terminal, &report)
			if canBeSent {
				c.notef("The report was not sent. Add --send to send it.")
			}
		})
	}

	canPrompt := !c.jsonMode && isTerminal(os.Stdin)
	if canBeSent && !cmd.Bool("yes") && canPrompt {
		printAbuseReport(c.terminal, &report)
		yes, err := promptYesNo(c.terminal, "Send this report to "+report.To+"?")
		if err != nil {
			return err
		}
		if !yes {
			c.notef("The report was not sent.")
			return nil
		}
	}

	var sent control.AbuseReport
	if err := c.post(cmd.Context, "/v1/report", control.SendRequest{Draft: report.Draft}, &sent); err != nil {
		return err
	}
	return c.render(sent, func() {
		c.printf("report sent to %s; mail server reply: %s\n", sent.To, sent.Says)
	})
}

// draftAbuseReport requests a draft abuse report from the agent. The command's argument is an IP address, the file name
// of a spam message, or "-" for standard input.
func (c *ctl) draftAbuseReport(cmd *cli.Context, draft *control.AbuseReport) error {
	subject := cmd.Args().First()
	query := url.Values{"to": {cmd.String("to")}}
	if isAddress(subject) {
		query.Set("address", subject)
		return c.get(cmd.Context, "/v1/report", query, draft)
	}

	message, err := readMessage(subject, c.terminal)
	if err != nil {
		return err
	}
	return c.send(cmd.Context, http.MethodPost, "/v1/report/spam", query, message, draft)
}

// printAbuseReport prints the headers and the body of a draft.
func printAbuseReport(term *terminal, report *control.AbuseReport) {
	recipient := report.To
	if report.By != "" {
		recipient += " (according to " + report.By + ")"
	}

	field := term.newFieldPrinter("", 8)
	field("From", "%s", report.From)
	field("To", "%s", recipient)
	field("Subject", "%s", report.Subject)
	if len(report.XARF) > 0 {
		field("Attached", "xarf.json (the report in XARF format)")
	}

	term.println()
	for _, line := range report.Lines {
		term.println(strings.TrimRight("  "+line, " "))
	}

	if report.Earlier != "" {
		term.notef("The report cannot be sent now: %s.", report.Earlier)
	}
}

// formatAbuseIPDBResult summarizes the AbuseIPDB record of an address.
func formatAbuseIPDBResult(record *control.AbuseIPDB) string {
	switch {
	case record.Problem != "":
		return "lookup failed: " + record.Problem
	case record.Reports == 0:
		return "no reports in the last 90 days"
	}
	return fmt.Sprintf("abuse confidence %d%%; %s from %s in the last 90 days, most recently at %s",
		record.Confidence, hint.Count(record.Reports, "report", "reports"),
		hint.Count(record.Reporters, "reporter", "reporters"), formatTime(record.Last))
}

// printAbuseIPDBStatus prints how many reports were sent to AbuseIPDB and how many are queued. A second line
// shows the queued withdrawals.
func printAbuseIPDBStatus(status *control.AbuseIPDBStatus, field fieldPrinter) {
	text := fmt.Sprintf("%d reported in the last 24 hours, %d queued", status.Sent, status.Waiting)
	if status.Problem != "" {
		text += "; next attempt at " + formatTime(status.Next) + ": " + status.Problem
	}
	field("AbuseIPDB", "%s", text)

	if len(status.Withdrawals) > 0 {
		field("", "%s", formatWithdrawals(status))
	}
}

// formatWithdrawals describes the queued withdrawals, as in "2 withdrawals queued: 192.0.2.7, 192.0.2.8".
func formatWithdrawals(status *control.AbuseIPDBStatus) string {
	const maxShown = 5
	count := len(status.Withdrawals)
	shown := status.Withdrawals[:min(count, maxShown)]

	text := hint.Count(count, "withdrawal", "withdrawals") + " queued: " + hint.List(shown)
	if count > maxShown {
		text += fmt.Sprintf(" and %d more (see mxshieldctl status -o json)", count-maxShown)
	}
	if status.WithdrawalProblem != "" {
		text += "; next attempt at " + formatTime(status.NextWithdrawal) + ": " + status.WithdrawalProblem
	}
	return text
}
