package commands

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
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
			&cli.BoolFlag{Name: "send", Usage: "send the report"},
			&cli.StringFlag{Name: "to", Usage: "send the report to `EMAIL` instead of the network's abuse contact"},
			&cli.BoolFlag{Name: "yes", Usage: "do not prompt for confirmation"},
		},
		Action: withArgs(1, 1, "report ADDR|FILE|- [--send] [--to EMAIL]", c.runAbuseReport),
	}
}

func (c *ctl) runAbuseReport(cmd *cli.Context) error {
	var report control.AbuseReport
	if err := c.draftAbuseReport(cmd, &report); err != nil {
		return err
	}

	if !cmd.Bool("send") {
		return c.render(report, func() {
			printAbuseReport(c.terminal, &report)
			if report.Earlier == "" {
				fmt.Fprintln(c.err, "The report was not sent. Add --send to send it.")
			}
		})
	}

	canPrompt := !c.jsonMode && isTerminal(os.Stdin)
	if report.Earlier == "" && !cmd.Bool("yes") && canPrompt {
		printAbuseReport(c.terminal, &report)
		yes, err := promptYesNo(c.terminal, "Send this report to "+report.To+"?")
		if err != nil {
			return err
		}
		if !yes {
			fmt.Fprintln(c.err, "The report was not sent.")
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
	about := cmd.Args().First()
	query := url.Values{"to": {cmd.String("to")}}
	if isAddress(about) {
		query.Set("address", about)
		return c.get(cmd.Context, "/v1/report", query, draft)
	}

	message, err := readMessage(about, c.terminal)
	if err != nil {
		return err
	}
	return c.send(cmd.Context, http.MethodPost, "/v1/report/spam", query, message, draft)
}

func printAbuseReport(to *terminal, r *control.AbuseReport) {
	recipient := r.To
	if r.By != "" {
		recipient += " (according to " + r.By + ")"
	}

	p := to.newFieldPrinter("", 8)
	p("From", "%s", r.From)
	p("To", "%s", recipient)
	p("Subject", "%s", r.Subject)
	if len(r.XARF) > 0 {
		p("Attached", "xarf.json (the report in XARF format)")
	}

	to.println()
	for _, line := range r.Lines {
		to.println(strings.TrimRight("  "+line, " "))
	}

	if r.Earlier != "" {
		fmt.Fprintf(to.err, "The report cannot be sent now: %s.\n", r.Earlier)
	}
}

// formatAbuseIPDBResult summarizes the AbuseIPDB record of an address.
func formatAbuseIPDBResult(a *control.AbuseIPDB) string {
	switch {
	case a.Problem != "":
		return "lookup failed: " + a.Problem
	case a.Reports == 0:
		return "no reports in the last 90 days"
	}
	return fmt.Sprintf("abuse confidence %d%%; %s from %s in the last 90 days, most recently at %s",
		a.Confidence, hint.Count(a.Reports, "report", "reports"), hint.Count(a.Reporters, "reporter", "reporters"),
		formatTime(a.Last))
}

// printAbuseIPDBStatus prints how many reports were sent to AbuseIPDB and how many are queued.
func printAbuseIPDBStatus(s *control.AbuseIPDBStatus, p fieldPrinter) {
	text := fmt.Sprintf("%d reported in the last 24 hours, %d queued", s.Sent, s.Waiting)
	if s.Problem != "" {
		text += "; next attempt at " + formatTime(s.Next) + ": " + s.Problem
	}
	p("AbuseIPDB", "%s", text)
}
