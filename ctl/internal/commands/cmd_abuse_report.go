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
)

func abuseReportCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "report", Usage: "write to the abuse desk of an attacker's network", ArgsUsage: "ADDR|FILE|-",
		Description: "About an attacker, or about a spam that a user has got: FILE is the spam with its header.\nShows the mail. With --send it goes out; on a terminal you are asked first.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "send", Usage: "send the mail"},
			&cli.StringFlag{Name: "to", Usage: "send it to `ADDRESS` instead of the contact that the network names"},
			&cli.BoolFlag{Name: "yes", Usage: "do not ask"},
		},
		Action: func(x *cli.Context) error { return runAbuseReport(c, x) },
	}
}

func runAbuseReport(c *ctl, x *cli.Context) error {
	if err := checkArgCount(x, 1, 1, "report ADDR|FILE|- [--send] [--to ADDRESS]"); err != nil {
		return err
	}
	var r control.AbuseReport
	if err := draftAbuseReport(c, x, x.Args().First(), url.Values{"to": {x.String("to")}}, &r); err != nil {
		return err
	}
	if !x.Bool("send") {
		return c.render(r, func() {
			printAbuseReport(c.terminal, &r)
			if r.Earlier == "" {
				fmt.Fprintln(c.err, "Nothing was sent. --send sends it.")
			}
		})
	}
	if r.Earlier == "" && !x.Bool("yes") && !c.jsonMode && term.IsTerminal(int(os.Stdin.Fd())) {
		printAbuseReport(c.terminal, &r)
		yes, err := promptYesNo(c.terminal, "Send this to "+r.To+"?")
		if err != nil {
			return err
		}
		if !yes {
			fmt.Fprintln(c.err, "Nothing was sent.")
			return nil
		}
	}
	var sent control.AbuseReport
	if err := c.post(x.Context, c.client, "/v1/report", control.SendRequest{Draft: r.Draft}, &sent); err != nil {
		return err
	}
	return c.render(sent, func() {
		fmt.Fprintf(c.out, "sent to %s; the mail server says: %s\n", sent.To, sent.Says)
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
		by = ", as " + r.By + " says"
	}
	p("To", "%s%s", r.To, by)
	p("Subject", "%s", r.Subject)
	if len(r.XARF) > 0 {
		p("With", "xarf.json, the same for machines")
	}
	fmt.Fprintln(to.out)
	for _, line := range r.Lines {
		fmt.Fprintln(to.out, strings.TrimRight("  "+line, " "))
	}
	if r.Earlier != "" {
		fmt.Fprintf(to.err, "It cannot be sent now: %s.\n", r.Earlier)
	}
}

// formatAbuseIPDBResult summarizes the AbuseIPDB record of an address.
func formatAbuseIPDBResult(a *control.AbuseIPDB) string {
	switch {
	case a.Problem != "":
		return "not known: " + a.Problem
	case a.Reports == 0:
		return "no report in the last 90 days"
	}
	return fmt.Sprintf("%d%% sure that it attacks; %s by %s in the last 90 days, the last one at %s", a.Confidence,
		pluralize(a.Reports, "report", "reports"), pluralize(a.Reporters, "reporter", "reporters"), formatTime(a.Last))
}

// printAbuseIPDBStatus prints how many reports were sent to AbuseIPDB and how many are queued.
func printAbuseIPDBStatus(r *control.AbuseIPDBStatus, p fieldPrinter) {
	t := fmt.Sprintf("%d reported in the last 24 hours, %d waiting", r.Sent, r.Waiting)
	if r.Problem != "" {
		t += " until " + formatTime(r.Next) + ": " + r.Problem
	}
	p("abuseipdb", "%s", t)
}
