package commands

import (
	"fmt"
	"net/url"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func lookupCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "lookup", Usage: "look up IP addresses on DNSBLs and in reverse DNS", ArgsUsage: "ADDR...",
		Description: "Shows each DNSBL's return code, its meaning and the delisting page, the PTR records and their FCrDNS result, and whether\n" +
			"the IP address is blocked or allowlisted. Queries the DNSBLs in dns.lists or, if none are configured, the DNSBLs\n" +
			"that the mail server uses to reject clients.",
		Action: withArgs(1, -1, "lookup ADDR...", func(x *cli.Context) error {
			return c.forEachAddrArg(x, func(a string) error {
				return show(c, x, "/v1/lookup", url.Values{"address": {a}}, func(l *control.Lookup) { printLookup(c.terminal, l) })
			})
		}),
	}, reputationCommand(c)}
}

func printLookup(to *terminal, l *control.Lookup) {
	p := to.newFieldPrinter("", 10)
	p("client", "%s, looked up by %s at %s", l.Address, l.Node, l.Now.UTC().Format("2006-01-02 15:04:05 UTC"))
	p("status", "%s", l.Words)
	if l.Allowed != "" {
		p("allowlist", "%s", l.Allowed)
	}
	if l.Owner != nil {
		p("network", "%s", l.Owner.Words())
	}
	printPTRNames(p, l.Names, l.RDNS)
	for _, r := range l.Lists {
		t := quoteIfUnsafe(r.Zone) + ": "
		switch r.Says {
		case "clean", "no_ipv6":
			t += listResultNames[r.Says]
		case "unknown":
			t += "no result: " + r.Why
		default:
			t += fmt.Sprintf("%s, %s", displayName(listResultNames, r.Says), join(r.Codes, " "))
			t += control.Parenthesize(r.Words)
			if r.Points != 0 {
				t += ", " + formatPoints(r.Points)
			}
		}
		p("DNSBL", "%s", t)
		if r.TXT != "" {
			p("", "%s", quoteText(r.TXT))
		}
		if r.Page != "" {
			p("", "see %s", r.Page)
		}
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

func printPTRNames(p fieldPrinter, names []control.Name, state string) {
	head := "PTR"
	for _, n := range names {
		text := "forward-confirmed"
		if !n.Verified {
			text = "NOT forward-confirmed"
		}
		p(head, "%s, %s", quoteIfUnsafe(n.Name), text)
		head = ""
	}
	switch {
	case state == "temporary":
		p(head, "lookup incomplete (temporary DNS failure)")
	case len(names) == 0:
		p(head, "none")
	}
}

func formatPoints(n float64) string {
	if n == 0 {
		return "0 points"
	}
	if n == 1 || n == -1 {
		return fmt.Sprintf("%+g point", n)
	}
	return fmt.Sprintf("%+g points", n)
}
