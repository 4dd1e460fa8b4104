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
		Description: "Covers the IP addresses in dns.own. Without ADDR, shows those that are listed. With ADDR, shows its listing history,\n" +
			"other problems that may get its mail rejected, and whether it is suitable for sending mail.",
		Flags: []cli.Flag{&cli.IntFlag{Name: "limit", Value: 50, Usage: "print at most `N` events and listings"}, &cli.BoolFlag{Name: "json", Usage: "print JSON (same as -o json)"}},
		Action: withArgs(0, 1, "reputation [ADDR]", func(x *cli.Context) error {
			c.jsonMode = c.jsonMode || x.Bool("json")
			q := url.Values{"limit": {strconv.Itoa(x.Int("limit"))}}
			if x.NArg() == 1 {
				q.Set("address", x.Args().First())
			}
			return show(c, x, "/v1/reputation", q, func(r *control.Reputation) {
				if r.About != nil {
					printOwnAddressReputation(c.terminal, r)
					return
				}
				printReputation(c.terminal, r, x.NArg() == 1)
			})
		}),
	}
}

// printOwnAddressReputation prints the reputation details of one of the operator's own addresses.
func printOwnAddressReputation(to *terminal, r *control.Reputation) {
	a := r.About
	fmt.Fprintln(to.out, a.Words)
	p := to.newFieldPrinter("  ", 6)
	for _, o := range r.Own {
		for _, l := range o.Lists {
			printDNSBLStatus(p, &l)
		}
	}
	printPTRNames(p, a.Names, a.RDNS)
	if h := a.Helo; h != nil {
		p("HELO", "%s, %s", quoteIfUnsafe(h.Name), heloResultText[h.Fits])
	}
	printSPF(p, a.SPF)
	for _, m := range a.Mail {
		p("mail", "%s accepted by this node in %d", hint.Count(m.Messages, "message", "messages"), m.Year)
	}
	if len(r.Listings) == 0 {
		return
	}
	fmt.Fprintln(to.out)
	w := to.newTable()
	fmt.Fprintln(w, addZoneToHeader("LISTED BY\tSINCE\tUNTIL\tMEANING"))
	for _, l := range r.Listings {
		until := formatTimeCell(l.Until)
		if l.Open {
			until = "last seen " + until
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", l.List, formatTimeCell(l.From), until, strings.TrimSpace(join(l.Codes, " ")+" "+l.Words))
	}
	w.Flush()
}

var heloResultText = map[string]string{"yes": "resolves to this IP address", "no": "does NOT resolve to this IP address", "unknown": "could not be checked (DNS lookup failed)"}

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
		p("SPF", "%s: pass", hint.JoinFirst(pass, maxSPFPassDomains))
	}
}

func printDNSBLStatus(p fieldPrinter, l *control.OwnListStatus) {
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
	p("DNSBL", "%s: %s", quoteIfUnsafe(l.Zone), result)
	if l.TXT != "" {
		p("", "%s", quoteText(l.TXT))
	}
	if l.Page != "" {
		p("", "see %s", l.Page)
	}
}

// maxSPFPassDomains is the maximum number of domains with an SPF pass that are printed by name.
const maxSPFPassDomains = 5

// maxUnlistedAddrRows limits the size of the reputation table. If more addresses than this are monitored, those that
// are on no DNSBL are only counted and get no row.
const maxUnlistedAddrRows = 50

// printReputation prints a row for each address and each DNSBL that lists it. If all is set, it prints a row for every
// DNSBL.
func printReputation(to *terminal, r *control.Reputation, all bool) {
	w := to.newTable()
	fmt.Fprintln(w, addZoneToHeader("ADDRESS\tDNSBL\tRESULT\tSINCE\tCHECKED"))
	clean := 0
	waiting := 0
	undetermined := 0
	for _, o := range r.Own {
		good := 0
		unknown := 0
		rows := 0
		for _, l := range o.Lists {
			if l.Why != "" {
				unknown++
			} else if l.Says != "listed" {
				good++
			}
			if !all && l.Says != "listed" {
				continue
			}
			result := displayName(listResultNames, l.Says)
			result += control.Parenthesize(l.Words)
			if l.Why != "" {
				result += "; latest query failed: " + l.Why
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", o.Address, l.Zone, result, formatTimeCell(l.Since), formatTimeCell(l.Checked))
			rows++
		}
		if rows == 0 && len(r.Own) > maxUnlistedAddrRows {
			switch {
			case o.Asked.IsZero():
				waiting++
			case o.Fit == control.FitUnknown:
				undetermined++
			default:
				clean++
			}
		} else if rows == 0 {
			result := fmt.Sprintf("not listed (%s checked)", hint.Count(good, "DNSBL", "DNSBLs"))
			if o.Asked.IsZero() {
				result = "not checked yet"
			} else if unknown > 0 {
				result += fmt.Sprintf(", %d unavailable", unknown)
			}
			fmt.Fprintf(w, "%s\t-\t%s\t\t%s\n", o.Address, result, formatTimeCell(o.Asked))
		}
	}
	w.Flush()
	if undetermined > 0 {
		fmt.Fprintf(to.out, "no current result for %s because a DNSBL is not responding\n", hint.Count(undetermined, "IP address", "IP addresses"))
	}
	if clean+waiting > 0 {
		fmt.Fprintf(to.out, "%s not listed, %d not checked yet\n", hint.Count(clean, "other IP address", "other IP addresses"), waiting)
	}
	if len(r.Events) == 0 {
		return
	}
	fmt.Fprintln(to.out)
	w = to.newTable()
	fmt.Fprintln(w, addZoneToHeader("WHEN\tADDRESS\tEVENT\tDNSBL\tCODES\tMEANING"))
	for _, e := range r.Events {
		meaning := e.Words
		if e.TXT != "" {
			meaning += " " + quoteText(e.TXT)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", formatTimeCell(e.Time), e.Address, e.What, e.List, join(e.Codes, " "), meaning)
	}
	w.Flush()
}
