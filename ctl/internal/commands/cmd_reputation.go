package commands

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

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
			&cli.BoolFlag{Name: "json", Usage: "print JSON (same as -o json)"},
		},
		Action: withArgs(0, 1, "reputation [ADDR]", c.showReputation),
	}
}

func (c *ctl) showReputation(cmd *cli.Context) error {
	c.jsonMode = c.jsonMode || cmd.Bool("json")
	query := url.Values{"limit": {strconv.Itoa(cmd.Int("limit"))}}
	hasAddr := cmd.NArg() == 1
	if hasAddr {
		query.Set("address", cmd.Args().First())
	}

	return show(cmd.Context, c, "/v1/reputation", query, func(to *terminal, r *control.Reputation) {
		if r.About != nil {
			printOwnAddressReputation(to, r)
		} else {
			printReputation(to, r, hasAddr)
		}
	})
}

// printOwnAddressReputation prints the reputation details of one of the operator's own addresses.
func printOwnAddressReputation(to *terminal, r *control.Reputation) {
	about := r.About
	to.println(about.Words)

	p := to.newFieldPrinter("  ", 6)
	for _, own := range r.Own {
		for _, l := range own.Lists {
			printListAnswer(p, &l.ListAnswer, formatOwnListResult(&l))
		}
	}
	printPTRNames(p, about.Names, about.RDNS)
	if h := about.Helo; h != nil {
		p("HELO", "%s, %s", quoteIfUnsafe(h.Name), heloResultText[h.Fits])
	}
	printSPF(p, about.SPF)
	for _, m := range about.Mail {
		p("mail", "%s accepted by this node in %d", hint.Count(m.Messages, "message", "messages"), m.Year)
	}

	if len(r.Listings) == 0 {
		return
	}
	to.println()
	table := to.newTable("LISTED BY", "SINCE", "UNTIL", "MEANING")
	for _, l := range r.Listings {
		until := formatTimeCell(l.Until)
		if l.Open {
			until = "last seen " + until
		}
		meaning := strings.TrimSpace(join(l.Codes, " ") + " " + l.Words)
		table.addRow(l.List, formatTimeCell(l.From), until, meaning)
	}
	table.flush()
}

var heloResultText = map[string]string{
	"yes":     "resolves to this IP address",
	"no":      "does NOT resolve to this IP address",
	"unknown": "could not be checked (DNS lookup failed)",
}

// printSPF prints the SPF result of an address for each domain. Domains that pass share one line.
func printSPF(p fieldPrinter, list []control.OwnSPF) {
	var pass []string
	for _, s := range list {
		switch {
		case s.Result == "pass":
			pass = append(pass, quoteIfUnsafe(s.Domain))
		case s.Why != "":
			p("SPF", "%s: %s, %s", quoteIfUnsafe(s.Domain), s.Result, quoteText(s.Why))
		default:
			p("SPF", "%s: %s", quoteIfUnsafe(s.Domain), s.Result)
		}
	}

	if len(pass) > 0 {
		const maxShown = 5
		p("SPF", "%s: pass", hint.JoinFirst(pass, maxShown))
	}
}

// formatOwnListResult describes the last answer of a DNSBL about one of the operator's own addresses.
func formatOwnListResult(l *control.OwnListStatus) string {
	result := displayName(listResultNames, l.Says)
	if l.Says == "listed" {
		result += ", " + join(l.Codes, " ")
	}
	result += control.Parenthesize(l.Words)

	if !l.Checked.IsZero() {
		result += ", checked " + formatTime(l.Checked)
	}
	if l.Why != "" {
		result += "; latest query failed: " + l.Why
	}
	return result
}

// maxUnlistedAddrRows limits the size of the reputation table. If more addresses than this are monitored, those that
// are on no DNSBL are only counted and get no row.
const maxUnlistedAddrRows = 50

// printReputation prints a row for each address and each DNSBL that lists it. If all is set, it prints a row for every
// DNSBL.
func printReputation(to *terminal, r *control.Reputation, all bool) {
	table := to.newTable("ADDRESS", "DNSBL", "RESULT", "SINCE", "CHECKED")
	var clean, waiting, undetermined int // addresses without a row
	for _, own := range r.Own {
		if addListingRows(table, &own, all) {
			continue
		}
		switch {
		case len(r.Own) <= maxUnlistedAddrRows:
			table.addRow(own.Address, "-", formatUnlistedResult(&own), "", formatTimeCell(own.Asked))
		case own.Asked.IsZero():
			waiting++
		case own.Fit == control.FitUnknown:
			undetermined++
		default:
			clean++
		}
	}
	table.flush()

	if undetermined > 0 {
		to.printf("no current result for %s because a DNSBL is not responding\n",
			hint.Count(undetermined, "IP address", "IP addresses"))
	}
	if clean+waiting > 0 {
		to.printf("%s not listed, %d not checked yet\n",
			hint.Count(clean, "other IP address", "other IP addresses"), waiting)
	}

	if len(r.Events) > 0 {
		to.println()
		printReputationEvents(to, r.Events)
	}
}

// addListingRows adds a row for each DNSBL that lists an address, or for every DNSBL if all is set. It reports whether
// it added any.
func addListingRows(table *table, own *control.OwnAddress, all bool) (added bool) {
	for _, l := range own.Lists {
		if !all && l.Says != "listed" {
			continue
		}

		result := displayName(listResultNames, l.Says) + control.Parenthesize(l.Words)
		if l.Why != "" {
			result += "; latest query failed: " + l.Why
		}
		table.addRow(own.Address, l.Zone, result, formatTimeCell(l.Since), formatTimeCell(l.Checked))
		added = true
	}
	return added
}

// formatUnlistedResult summarizes the answers about an address that is on no DNSBL.
func formatUnlistedResult(own *control.OwnAddress) string {
	if own.Asked.IsZero() {
		return "not checked yet"
	}

	failed := 0
	for _, l := range own.Lists {
		if l.Why != "" {
			failed++
		}
	}
	result := fmt.Sprintf("not listed (%s checked)", hint.Count(len(own.Lists)-failed, "DNSBL", "DNSBLs"))
	if failed > 0 {
		result += fmt.Sprintf(", %d unavailable", failed)
	}
	return result
}

func printReputationEvents(to *terminal, events []control.ReputationEvent) {
	table := to.newTable("WHEN", "ADDRESS", "EVENT", "DNSBL", "CODES", "MEANING")
	for _, e := range events {
		meaning := e.Words
		if e.TXT != "" {
			meaning += " " + quoteText(e.TXT)
		}
		table.addRow(formatTimeCell(e.Time), e.Address, e.What, e.List, join(e.Codes, " "), meaning)
	}
	table.flush()
}
