package commands

import (
	"fmt"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func reputationCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "reputation", Usage: "show what DNS lists say and said of own addresses", ArgsUsage: "[ADDR]",
		Description: "Own addresses are those that dns.own in the config names. Of ADDR it says whether it can be given to a customer, on which\n" +
			"lists it was in all the years, and what else makes others refuse its mail. Without ADDR it names all that are listed.",
		Flags: []cli.Flag{&cli.IntFlag{Name: "limit", Value: 50, Usage: "at most `N` events and listings"}, &cli.BoolFlag{Name: "json", Usage: "the same as -o json"}},
		Action: func(x *cli.Context) error {
			if err := args(x, 0, 1, "reputation [ADDR]"); err != nil {
				return err
			}
			c.json = c.json || x.Bool("json")
			q := url.Values{"limit": {strconv.Itoa(x.Int("limit"))}}
			if x.NArg() == 1 {
				q.Set("address", x.Args().First())
			}
			var r control.Reputation
			if err := c.get(x.Context, "/v1/reputation", q, &r); err != nil {
				return err
			}
			return c.show(r, func() {
				if r.About != nil {
					printOwn(c.terminal, &r)
					return
				}
				printReputation(c.terminal, &r, x.NArg() == 1)
			})
		},
	}
}

// printOwn prints a page about one address.
func printOwn(to *terminal, r *control.Reputation) {
	a := r.About
	fmt.Fprintln(to.out, a.Words)
	p := to.lines("  ", 6)
	for _, o := range r.Own {
		for _, l := range o.Lists {
			printStanding(p, &l)
		}
	}
	printNames(p, a.Names, a.RDNS)
	if h := a.Helo; h != nil {
		p("helo", "%s, %s", plain(h.Name), heloWords[h.Fits])
	}
	printSPF(p, a.SPF)
	for _, m := range a.Mail {
		p("mail", "%s accepted here in %d", count(m.Messages, "message", "messages"), m.Year)
	}
	if len(r.Listings) == 0 {
		return
	}
	fmt.Fprintln(to.out)
	w := to.table()
	fmt.Fprintln(w, zoned("LISTED BY\tSINCE\tUNTIL\tMEANING"))
	for _, l := range r.Listings {
		until := column(l.Until)
		if l.Open {
			until = "last seen " + until
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", l.List, column(l.From), until, strings.TrimSpace(joined(l.Codes)+" "+l.Words))
	}
	w.Flush()
}

var heloWords = map[string]string{"yes": "leads to the address", "no": "DOES NOT lead to the address", "unknown": "the DNS does not tell now whether it leads to the address"}

// printSPF names the domains for which the address may not send.
func printSPF(p line, list []control.OwnSPF) {
	var pass []string
	for _, s := range list {
		switch {
		case s.Result == "pass":
			pass = append(pass, plain(s.Domain))
		case s.Why != "":
			p("spf", "%s: %s, %s", plain(s.Domain), s.Result, quoted(s.Why))
		default:
			p("spf", "%s: %s", plain(s.Domain), s.Result)
		}
	}
	if n := len(pass); n > maxPass {
		p("spf", "%s and %d more: pass", strings.Join(pass[:maxPass], ", "), n-maxPass)
	} else if n > 0 {
		p("spf", "%s: pass", strings.Join(pass, ", "))
	}
}

func printStanding(p line, l *control.OwnStanding) {
	says := l.Says
	switch l.Says {
	case "listed":
		says = "LISTED, " + joined(l.Codes)
	case "clean":
		says = "not listed"
	case "no_ipv6":
		says = "it has no IPv6"
	}
	if l.Words != "" {
		says += " (" + l.Words + ")"
	}
	if !l.Checked.IsZero() {
		says += ", asked " + when(l.Checked)
	}
	if l.Why != "" {
		says += "; now not known: " + l.Why
	}
	p("list", "%s: %s", plain(l.Zone), says)
	if l.TXT != "" {
		p("", "%s", quoted(l.TXT))
	}
	if l.Page != "" {
		p("", "see %s", l.Page)
	}
}

func joined(codes []netip.Addr) string {
	list := make([]string, len(codes))
	for i, a := range codes {
		list[i] = a.String()
	}
	return strings.Join(list, " ")
}

// maxPass is how many domains are named whose SPF record is right.
const maxPass = 5

// manyClean is how many addresses without a listing have a line of their own.
const manyClean = 50

// printReputation prints a line per address and listing; of one address, of every list.
func printReputation(to *terminal, r *control.Reputation, all bool) {
	w := to.table()
	fmt.Fprintln(w, zoned("ADDRESS\tLIST\tSAYS\tSINCE\tCHECKED"))
	clean, waiting, silent := 0, 0, 0
	for _, o := range r.Own {
		good, unknown, rows := 0, 0, 0
		for _, l := range o.Lists {
			if l.Why != "" {
				unknown++
			} else if l.Says != "listed" {
				good++
			}
			if !all && l.Says != "listed" {
				continue
			}
			says := l.Says
			if l.Says == "listed" {
				says = "LISTED"
			}
			if l.Words != "" {
				says += " (" + l.Words + ")"
			}
			if l.Why != "" {
				says += "; now not known: " + l.Why
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", o.Address, l.Zone, says, column(l.Since), column(l.Checked))
			rows++
		}
		if rows == 0 && len(r.Own) > manyClean {
			switch {
			case o.Asked.IsZero():
				waiting++
			case o.Fit == control.FitUnknown:
				silent++
			default:
				clean++
			}
		} else if rows == 0 {
			says := fmt.Sprintf("on none of %s", count(good, "list", "lists"))
			if o.Asked.IsZero() {
				says = "not asked yet"
			} else if unknown > 0 {
				says += fmt.Sprintf(", %d could not be asked", unknown)
			}
			fmt.Fprintf(w, "%s\t-\t%s\t\t%s\n", o.Address, says, column(o.Asked))
		}
	}
	w.Flush()
	if silent > 0 {
		fmt.Fprintf(to.out, "of %s it is not known now, because a list does not answer\n", count(silent, "address", "addresses"))
	}
	if clean+waiting > 0 {
		fmt.Fprintf(to.out, "%s on no list, %d more were not asked about yet\n", are(clean, "other address", "other addresses"), waiting)
	}
	if len(r.Events) == 0 {
		return
	}
	fmt.Fprintln(to.out)
	w = to.table()
	fmt.Fprintln(w, zoned("WHEN\tADDRESS\tWHAT\tLIST\tCODES\tMEANING"))
	for _, e := range r.Events {
		meaning := e.Words
		if e.TXT != "" {
			meaning += " " + quoted(e.TXT)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", column(e.Time), e.Address, e.What, e.List, joined(e.Codes), meaning)
	}
	w.Flush()
}
