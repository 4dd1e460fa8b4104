package commands

import (
	"fmt"
	"net/url"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

func lookupCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "lookup",
		Usage:     "look up IP addresses on DNSBLs and in reverse DNS",
		ArgsUsage: "ADDR...",
		Description: "Shows each DNSBL's return code, its meaning and the delisting page, " +
			"the PTR records and whether they are verified, and whether\n" +
			"the IP address is blocked or allowlisted. " +
			"Queries the DNSBLs in dns.lists or, if none are configured, the DNSBLs\n" +
			"that the mail server uses to reject clients.",
		Before: c.checkOtherFilters,
		Action: checkArgs("lookup ADDR...", c.runLookup),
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

// printLookup prints what the DNS says about an address. Each DNSBL that lists the address adds points, and the agent
// blocks a client whose total reaches the threshold.
func printLookup(term *terminal, lookup *control.Lookup) {
	field := term.newFieldPrinter("", 10)
	field("client", "%s, looked up by %s at %s",
		lookup.Address, lookup.Node, hint.Time(lookup.Now.UTC()))
	field("status", "%s", lookup.Words)
	field.ifSet("allowlist", lookup.Allowed)
	if lookup.Owner != nil {
		field("network", "%s", lookup.Owner.Words())
	}
	printPTRNames(field, lookup.Names, lookup.RDNS)

	for _, answer := range lookup.Lists {
		printListAnswer(field, &answer, formatLookupResult(&answer))
	}
	// A DNSBL that the MTA uses can get a client blocked without adding points. Omit a total of 0, which would then
	// wrongly suggest a clean client.
	if lookup.Sum != 0 {
		field("total", "%s (block threshold %g)", formatPoints(lookup.Sum), lookup.Threshold)
	}

	if lookup.AbuseIPDB != nil {
		field("AbuseIPDB", "%s", formatAbuseIPDBResult(lookup.AbuseIPDB))
	}
	for _, warning := range lookup.Warnings {
		field("note", "%s", warning)
	}
}

// formatLookupResult describes the answer of one DNSBL or DNSWL, such as "LISTED, 127.0.0.2 (spam source), +2 points".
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
func printListAnswer(field fieldPrinter, answer *control.ListAnswer, result string) {
	field("DNSBL", "%s: %s", quoteIfUnsafe(answer.Zone), result)
	field.ifSet("", quoteIfNonEmpty(answer.TXT))
	if answer.Page != "" {
		field("", "see %s", answer.Page)
	}
}

// printPTRNames prints the reverse DNS names of an address, and whether each resolves back to it. lookupState is the
// agent's result of the PTR query.
func printPTRNames(field fieldPrinter, names []control.Name, lookupState string) {
	label := "PTR"
	for _, name := range names {
		confirmation := "verified"
		if !name.Verified {
			confirmation = "NOT verified"
		}
		field(label, "%s, %s", quoteIfUnsafe(name.Name), confirmation)
		label = ""
	}

	switch {
	case lookupState == "temporary":
		field(label, "lookup incomplete (temporary DNS failure)")
	case len(names) == 0:
		field(label, "none")
	}
}

// formatPoints formats a non-zero score with its sign.
func formatPoints(points float64) string {
	if points == 1 || points == -1 {
		return fmt.Sprintf("%+g point", points)
	}
	return fmt.Sprintf("%+g points", points)
}
