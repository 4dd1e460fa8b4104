package commands

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func lookupCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "lookup", Usage: "ask all DNS lists and the reverse DNS about addresses now", ArgsUsage: "ADDR...",
		Description: "One page for a ticket: what each list answers and what that means, where to ask for removal, the\n" +
			"reverse names and whether they lead back, by which rule it is allowed, and what the shield does with it.\n" +
			"The lists are those of the config (dns.lists). If it names none, they are those by which the mail server refuses.",
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 1, -1, "lookup ADDR..."); err != nil {
				return err
			}
			return c.forEachAddrArg(x, func(a string) error {
				var l control.Lookup
				if err := c.get(x.Context, "/v1/lookup", url.Values{"address": {a}}, &l); err != nil {
					return err
				}
				return c.render(l, func() { printLookup(c.terminal, &l) })
			})
		},
	}, reputationCommand(c)}
}

func printLookup(to *terminal, l *control.Lookup) {
	p := to.newFieldPrinter("", 10)
	p("address", "%s, asked by %s at %s", l.Address, l.Node, l.Now.UTC().Format("2006-01-02 15:04:05 UTC"))
	p("shield", "%s", l.Words)
	if l.Allowed != "" {
		p("allowed", "by %s", l.Allowed)
	}
	if l.Owner != nil {
		p("network", "%s", l.Owner.Words())
	}
	printPTRNames(p, l.Names, l.RDNS)
	for _, r := range l.Lists {
		t := quoteIfUnsafe(r.Zone) + ": "
		switch r.Says {
		case "clean":
			t += "not listed"
		case "no_ipv6":
			t += "not asked, it has no IPv6"
		case "unknown":
			t += "not known: " + r.Why
		default:
			var codes []string
			for _, a := range r.Codes {
				codes = append(codes, a.String())
			}
			result := map[string]string{"listed": "LISTED", "welcome": "welcome", "neutral": "neutral"}[r.Says]
			t += fmt.Sprintf("%s, %s", result, strings.Join(codes, " "))
			if r.Words != "" {
				t += " (" + r.Words + ")"
			}
			t += ", " + formatPoints(r.Points)
		}
		p("list", "%s", t)
		if r.TXT != "" {
			p("", "%s", quoteText(r.TXT))
		}
		if r.Page != "" {
			p("", "see %s", r.Page)
		}
	}
	if len(l.Lists) > 0 {
		p("sum", "%s of the %g that block", formatPoints(l.Sum), l.Threshold)
	}
	if l.AbuseIPDB != nil {
		p("abuseipdb", "%s", formatAbuseIPDBResult(l.AbuseIPDB))
	}
	for _, w := range l.Warnings {
		p("note", "%s", w)
	}
}

func printPTRNames(p fieldPrinter, names []control.Name, state string) {
	head := "name"
	for _, n := range names {
		text := "leads back to the address"
		if !n.Verified {
			text = "DOES NOT lead back to the address"
		}
		p(head, "%s, %s", quoteIfUnsafe(n.Name), text)
		head = ""
	}
	switch {
	case state == "temporary":
		p(head, "the reverse names could not all be found out just now")
	case len(names) == 0:
		p(head, "none")
	}
}

func formatPoints(n float64) string {
	if n == 0 {
		return "0 points"
	}
	if n == 1 {
		return "+1 point"
	}
	return fmt.Sprintf("%+g points", n)
}
