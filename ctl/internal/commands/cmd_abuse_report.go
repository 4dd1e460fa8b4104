package commands

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func abuseReportCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:        "report",
		Usage:       "report an attacker or a spam message to the network's abuse contact",
		ArgsUsage:   "ADDR|FILE|-",
		Description: "Drafts an abuse report about the IP address ADDR, or about the spam message in FILE, which must include its headers.\nThe report is only printed unless --send is given. On a terminal, --send prompts for confirmation.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "send", Usage: "send the report"},
			&cli.StringFlag{Name: "to", Usage: "send the report to `EMAIL` instead of the network's abuse contact"},
			&cli.BoolFlag{Name: "yes", Usage: "do not prompt for confirmation"},
		},
		Action: withArgs(1, 1, "report ADDR|FILE|- [--send] [--to EMAIL]", func(x *cli.Context) error { return runAbuseReport(c, x) }),
	}
}

func runAbuseReport(c *ctl, x *cli.Context) error {
	var r control.AbuseReport
	if err := draftAbuseReport(c, x, x.Args().First(), url.Values{"to": {x.String("to")}}, &r); err != nil {
		return err
	}
	if !x.Bool("send") {
		return c.render(r, func() {
			printAbuseReport(c.terminal, &r)
			if r.Earlier == "" {
				fmt.Fprintln(c.err, "The report was not sent. Add --send to send it.")
			}
		})
	}
	if r.Earlier == "" && !x.Bool("yes") && !c.jsonMode && term.IsTerminal(int(os.Stdin.Fd())) {
		printAbuseReport(c.terminal, &r)
		yes, err := promptYesNo(c.terminal, "Send this report to "+r.To+"?")
		if err != nil {
			return err
		}
		if !yes {
			fmt.Fprintln(c.err, "The report was not sent.")
			return nil
		}
	}
	var sent control.AbuseReport
	if err := c.post(x.Context, c.client, "/v1/report", control.SendRequest{Draft: r.Draft}, &sent); err != nil {
		return err
	}
	return c.render(sent, func() {
		fmt.Fprintf(c.out, "report sent to %s; mail server reply: %s\n", sent.To, sent.Says)
	})
}

// draftAbuseReport requests a draft abuse report from the agent. about is an IP address, the file name of a spam
// message, or "-" for standard input.
func draftAbuseReport(c *ctl, x *cli.Context, about string, q url.Values, r *control.AbuseReport) error {
	if isAddress(about) {
		q.Set("address", about)
		return c.get(x.Context, "/v1/report", q, r)
	}
	text, err := readMessage(about, c.terminal)
	if err != nil {
		return err
	}
	return c.send(x.Context, http.MethodPost, "/v1/report/spam", q, text, r)
}

func printAbuseReport(to *terminal, r *control.AbuseReport) {
	p := to.newFieldPrinter("", 8)
	p("From", "%s", r.From)
	by := ""
	if r.By != "" {
		by = " (according to " + r.By + ")"
	}
	p("To", "%s%s", r.To, by)
	p("Subject", "%s", r.Subject)
	if len(r.XARF) > 0 {
		p("Attached", "xarf.json (the report in XARF format)")
	}
	fmt.Fprintln(to.out)
	for _, line := range r.Lines {
		fmt.Fprintln(to.out, strings.TrimRight("  "+line, " "))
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
	return fmt.Sprintf("abuse confidence %d%%; %s from %s in the last 90 days, most recently at %s", a.Confidence,
		hint.Count(a.Reports, "report", "reports"), hint.Count(a.Reporters, "reporter", "reporters"), formatTime(a.Last))
}

// printAbuseIPDBStatus prints how many reports were sent to AbuseIPDB and how many are queued.
func printAbuseIPDBStatus(r *control.AbuseIPDBStatus, p fieldPrinter) {
	t := fmt.Sprintf("%d reported in the last 24 hours, %d queued", r.Sent, r.Waiting)
	if r.Problem != "" {
		t += "; next attempt at " + formatTime(r.Next) + ": " + r.Problem
	}
	p("AbuseIPDB", "%s", t)
}
