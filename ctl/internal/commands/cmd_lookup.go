package commands

import (
	"fmt"
	"net/url"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func lookupCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "lookup",
		Usage:     "look up IP addresses on DNSBLs and in reverse DNS",
		ArgsUsage: "ADDR...",
		Description: "Shows each DNSBL's return code, its meaning and the delisting page, " +
			"the PTR records and their FCrDNS result, and whether\n" +
			"the IP address is blocked or allowlisted. " +
			"Queries the DNSBLs in dns.lists or, if none are configured, the DNSBLs\n" +
			"that the mail server uses to reject clients.",
		Action: withArgs(1, unlimited, "lookup ADDR...", c.runLookup),
	}
}

func (c *ctl) runLookup(cmd *cli.Context) error {
	addrs, err := c.resolveNames(cmd.Context, cmd.Args().Slice())
	if err != nil {
		return err
	}

	for i, addr := range addrs {
		c.separateResult(i)
		if err := show(cmd.Context, c, "/v1/lookup", url.Values{"address": {addr}}, printLookup); err != nil {
			return err
		}
	}
	return nil
}

func printLookup(to *terminal, l *control.Lookup) {
	p := to.newFieldPrinter("", 10)
	p("client", "%s, looked up by %s at %s", l.Address, l.Node, l.Now.UTC().Format("2006-01-02 15:04:05 UTC"))
	p("status", "%s", l.Words)
	p.ifSet("allowlist", l.Allowed)
	if l.Owner != nil {
		p("network", "%s", l.Owner.Words())
	}
	printPTRNames(p, l.Names, l.RDNS)

	for _, answer := range l.Lists {
		printListAnswer(p, &answer, formatLookupResult(&answer))
	}
	// The MTA's own DNSBLs block a client without adding points, so a total of 0 would wrongly suggest a clean client.
	if l.Sum != 0 {
		p("total", "%s (block threshold %g)", formatPoints(l.Sum), l.Threshold)
	}

	if l.AbuseIPDB != nil {
		p("AbuseIPDB", "%s", formatAbuseIPDBResult(l.AbuseIPDB))
	}
	for _, w := range l.Warnings {
		p("note", "%s", w)
	}
}

// formatLookupResult describes the answer of one DNSBL or DNSWL.
func formatLookupResult(answer *control.ListAnswer) string {
	name := displayName(listResultNames, answer.Says)
	switch answer.Says {
	case "clean", "no_ipv6":
		return name
	case "unknown":
		return "no result: " + answer.Why
	}

	text := name + ", " + join(answer.Codes, " ") + control.Parenthesize(answer.Words)
	if answer.Points != 0 {
		text += ", " + formatPoints(answer.Points)
	}
	return text
}

// printListAnswer prints the result of a DNSBL query, followed by the TXT record and the delisting page, if any.
func printListAnswer(p fieldPrinter, answer *control.ListAnswer, result string) {
	p("DNSBL", "%s: %s", quoteIfUnsafe(answer.Zone), result)
	p.ifSet("", quoteIfNonEmpty(answer.TXT))
	if answer.Page != "" {
		p("", "see %s", answer.Page)
	}
}

func printPTRNames(p fieldPrinter, names []control.Name, state string) {
	label := "PTR"
	for _, n := range names {
		text := "forward-confirmed"
		if !n.Verified {
			text = "NOT forward-confirmed"
		}
		p(label, "%s, %s", quoteIfUnsafe(n.Name), text)
		label = ""
	}

	switch {
	case state == "temporary":
		p(label, "lookup incomplete (temporary DNS failure)")
	case len(names) == 0:
		p(label, "none")
	}
}

// formatPoints formats a non-zero score with its sign.
func formatPoints(n float64) string {
	if n == 1 || n == -1 {
		return fmt.Sprintf("%+g point", n)
	}
	return fmt.Sprintf("%+g points", n)
}
