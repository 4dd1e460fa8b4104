package commands

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file implements the reputation command. Unlike the other commands, it is about outbound mail: the agent
// regularly looks up the operator's own addresses on DNSBLs, because other servers reject mail from a listed address.
//
// In the agent's answer about one DNSBL, Says is the result, such as "listed" or "clean", Words explains the return
// code, and Why is the error of the latest query if that failed.

func reputationCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "reputation",
		Usage:     "show the current and past DNSBL listings of your own IP addresses",
		ArgsUsage: "[ADDR]",
		Description: "Covers the IP addresses in dns.own. Without ADDR, shows those that are listed. " +
			"With ADDR, shows its listing history,\n" +
			"other problems that may get its mail rejected, and whether it is suitable for sending mail.",
		Flags: []cli.Flag{
			&cli.IntFlag{Name: "limit", Value: 50, Usage: "print at most `N` events and listings"},
			boolFlag("json", "print JSON (same as -o json)"),
		},
		Action: checkArgs("reputation [ADDR]", c.showReputation),
	}
}

func (c *ctl) showReputation(cmd *cli.Context) error {
	c.jsonMode = c.jsonMode || cmd.Bool("json")
	query := url.Values{"limit": {strconv.Itoa(cmd.Int("limit"))}}
	hasAddr := cmd.NArg() == 1
	if hasAddr {
		query.Set("address", cmd.Args().First())
	}

	return show(cmd.Context, c, "/v1/reputation", query, func(term *terminal, reputation *control.Reputation) {
		if reputation.About != nil {
			printOwnAddressReputation(term, reputation)
		} else {
			printReputation(term, reputation, hasAddr)
		}
	})
}

// printOwnAddressReputation prints the reputation details of one of the operator's own addresses.
func printOwnAddressReputation(term *terminal, reputation *control.Reputation) {
	about := reputation.About
	term.println(about.Words)

	field := term.newFieldPrinter("  ", 6)
	for _, own := range reputation.Own {
		for _, listing := range own.Lists {
			printListAnswer(field, &listing.ListAnswer, formatOwnListResult(&listing))
		}
	}
	printPTRNames(field, about.Names, about.RDNS)
	if helo := about.Helo; helo != nil {
		field("HELO", "%s, %s", quoteIfUnsafe(helo.Name), heloResultText[helo.Fits])
	}
	printSPF(field, about.SPF)
	for _, yearly := range about.Mail {
		field("mail", "%s accepted by this node in %d", hint.Count(yearly.Messages, "message", "messages"), yearly.Year)
	}

	if len(reputation.Listings) == 0 {
		return
	}
	term.println()
	table := term.newTable("LISTED BY", "SINCE", "UNTIL", "MEANING")
	for _, listing := range reputation.Listings {
		until := formatTimeCell(listing.Until)
		if listing.Open {
			until = "last seen " + until
		}
		meaning := strings.TrimSpace(join(listing.Codes, " ") + " " + listing.Words)
		table.addRow(listing.List, formatTimeCell(listing.From), until, meaning)
	}
	table.flush()
}

// heloResultText describes whether the HELO name of an address resolves to it.
var heloResultText = map[string]string{
	"yes":     "resolves to this IP address",
	"no":      "does NOT resolve to this IP address",
	"unknown": "could not be checked (DNS lookup failed)",
}

// printSPF prints the SPF result of an address for each domain. Domains that pass share one line.
func printSPF(field fieldPrinter, results []control.OwnSPF) {
	var passed []string
	for _, spf := range results {
		domain := quoteIfUnsafe(spf.Domain)
		switch {
		case spf.Result == "pass":
			passed = append(passed, domain)
		case spf.Why != "":
			field("SPF", "%s: %s, %s", domain, spf.Result, quoteText(spf.Why))
		default:
			field("SPF", "%s: %s", domain, spf.Result)
		}
	}

	if len(passed) > 0 {
		const maxShown = 5
		field("SPF", "%s: pass", hint.JoinFirst(passed, maxShown))
	}
}

// formatOwnListResult describes the last answer of a DNSBL about one of the operator's own addresses.
func formatOwnListResult(status *control.OwnListStatus) string {
	result := displayName(listResultNames, status.Says)
	if status.Says == "listed" {
		result += ", " + join(status.Codes, " ")
	}
	result += control.Parenthesize(status.Words)

	if !status.Checked.IsZero() {
		result += ", checked " + formatTime(status.Checked)
	}
	if status.Why != "" {
		result += "; latest query failed: " + status.Why
	}
	return result
}

// maxUnlistedAddrRows limits the size of the reputation table. If more addresses than this are monitored, those that
// are on no DNSBL are only counted and get no row.
const maxUnlistedAddrRows = 50

// printReputation prints a row for each address and each DNSBL that lists it, and then the recent changes. If allLists
// is set, it prints a row for every DNSBL.
func printReputation(term *terminal, reputation *control.Reputation, allLists bool) {
	table := term.newTable("ADDRESS", "DNSBL", "RESULT", "SINCE", "CHECKED")
	var clean, unchecked, undetermined int // addresses without a row
	for _, own := range reputation.Own {
		hasRows := addListingRows(table, &own, allLists)
		if hasRows {
			continue
		}

		switch {
		case len(reputation.Own) <= maxUnlistedAddrRows:
			table.addRow(own.Address, "-", formatUnlistedResult(&own), "", formatTimeCell(own.Asked))
		case own.Asked.IsZero():
			unchecked++
		case own.Fit == control.FitUnknown:
			undetermined++
		default:
			clean++
		}
	}
	table.flush()

	if undetermined > 0 {
		term.printf("no current result for %s because a DNSBL is not responding\n",
			hint.Count(undetermined, "IP address", "IP addresses"))
	}
	if clean+unchecked > 0 {
		term.printf("%s not listed, %d not checked yet\n",
			hint.Count(clean, "other IP address", "other IP addresses"), unchecked)
	}

	if len(reputation.Events) > 0 {
		term.println()
		printReputationEvents(term, reputation.Events)
	}
}

// addListingRows adds a row for each DNSBL that lists an address, or for every DNSBL if allLists is set. It reports
// whether it added any.
func addListingRows(table *table, own *control.OwnAddress, allLists bool) (added bool) {
	for _, status := range own.Lists {
		if !allLists && status.Says != "listed" {
			continue
		}

		result := displayName(listResultNames, status.Says) + control.Parenthesize(status.Words)
		if status.Why != "" {
			result += "; latest query failed: " + status.Why
		}
		table.addRow(own.Address, status.Zone, result, formatTimeCell(status.Since), formatTimeCell(status.Checked))
		added = true
	}
	return added
}

// formatUnlistedResult summarizes the answers about an address that is on no DNSBL, such as "not listed (4 DNSBLs
// checked), 1 unavailable".
func formatUnlistedResult(own *control.OwnAddress) string {
	if own.Asked.IsZero() {
		return "not checked yet"
	}

	var checked, failed, withoutIPv6 int
	for _, l := range own.Lists {
		switch {
		case l.Says == "no_ipv6":
			withoutIPv6++
		case l.Why != "" || l.Says == "unknown":
			failed++
		default:
			checked++
		}
	}

	result := "no result"
	if checked > 0 {
		result = fmt.Sprintf("not listed (%s checked)", hint.Count(checked, "DNSBL", "DNSBLs"))
	}
	if failed > 0 {
		result += fmt.Sprintf(", %d unavailable", failed)
	}
	if withoutIPv6 > 0 {
		result += fmt.Sprintf(", %d without IPv6 support", withoutIPv6)
	}
	return result
}

func printReputationEvents(term *terminal, events []control.ReputationEvent) {
	table := term.newTable("WHEN", "ADDRESS", "EVENT", "DNSBL", "CODES", "MEANING")
	for _, e := range events {
		meaning := e.Words
		if e.TXT != "" {
			meaning += " " + quoteText(e.TXT)
		}
		table.addRow(formatTimeCell(e.Time), e.Address, e.What, e.List, join(e.Codes, " "), meaning)
	}
	table.flush()
}
