package commands

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

func accountCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "accounts", Usage: "show hacked and guessed accounts, and who logs in to one from where", ArgsUsage: "[LOGIN]",
		Description: "Without LOGIN: the accounts that somebody should look at. With LOGIN: from where somebody logs in to it, and\n" +
			"since when a saved password fails. A LOGIN without a domain stands for those with one too.",
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 0, 1, "accounts [LOGIN]"); err != nil {
				return err
			}
			login := x.Args().First()
			var a control.Accounts
			if err := c.get(x.Context, "/v1/accounts", url.Values{"login": {login}}, &a); err != nil {
				return err
			}
			return c.render(a, func() {
				if login == "" {
					printAccounts(c.terminal, &a)
				} else {
					printMatchingAccounts(c.terminal, &a, login)
				}
			})
		},
		Subcommands: []*cli.Command{accountsClearCommand(c), {
			Name: "forget", Usage: "delete what is known of a login", ArgsUsage: "LOGIN",
			Action: func(x *cli.Context) error {
				if err := checkArgCount(x, 1, 1, "accounts forget LOGIN"); err != nil {
					return err
				}
				var d control.Done
				if err := c.post(x.Context, c.client, "/v1/accounts/forget", control.AccountRequest{Login: x.Args().First()}, &d); err != nil {
					return err
				}
				return c.render(d, func() { fmt.Fprintln(c.out, d.Words) })
			},
		}, accountsQueueCommand(c)},
	}}
}

// printAccounts prints one line for each account problem that needs the operator's attention.
func printAccounts(to *terminal, a *control.Accounts) {
	if len(a.Accounts) == 0 {
		fmt.Fprintf(to.out, "nothing is wrong with any of %s\n", pluralize(a.Known, "account", "accounts"))
		return
	}
	w := to.newTable()
	fmt.Fprintln(w, addZoneToHeader("LOGIN\tSINCE\tWHAT"))
	for i := range a.Accounts {
		x := &a.Accounts[i]
		if g := x.Guessed; g != nil {
			fmt.Fprintf(w, "%s\t%s\t%s\n", quoteLogin(x.Login), formatTimeCell(g.Since), formatBruteForce(g))
		}
		for _, k := range x.Cases {
			if !k.Done && k.Kind != control.CaseGuessed {
				fmt.Fprintf(w, "%s\t%s\t%s\n", quoteLogin(x.Login), formatTimeCell(k.Since), formatAccountCase(&k))
			}
		}
		for _, f := range x.Failures {
			if f.Known && x.Guessed == nil {
				fmt.Fprintf(w, "%s\t%s\t%s\n", quoteLogin(x.Login), formatTimeCell(f.Since), formatLoginFailure(&f))
			}
		}
	}
	w.Flush()
}

// formatAccountCase describes an incident (case) that was recorded for an account. If the account is compromised, it
// states that first, because the incident's text lists only the symptoms.
func formatAccountCase(k *control.AccountCase) string {
	if k.Kind == control.CaseHacked {
		return "somebody else seems to send mail with it: " + k.Text
	}
	return k.Text
}

func formatBruteForce(g *control.AccountGuess) string {
	t := "its password is guessed from about " + pluralize(g.Sources, "address", "addresses")
	// Omit the failure count if it is below the source count. That happens when the sources were counted across the
	// cluster, but the failures only on this host.
	if g.Failures >= g.Sources {
		t += fmt.Sprintf(", %s so far", pluralize(g.Failures, "try", "tries"))
	}
	if g.Members > 0 {
		t += fmt.Sprintf("; %s of the cluster see it too", pluralize(g.Members, "other host", "other hosts"))
	}
	return t
}

func formatLoginFailure(f *control.AccountFailure) string {
	t := fmt.Sprintf("a password fails at %s, %s so far", control.ShortPrefix(f.Source), pluralize(f.Times, "try", "tries"))
	if f.Others > 0 {
		t += fmt.Sprintf("; %s in there", pluralize(f.Others, "other account logs", "other accounts log"))
	}
	return t
}

// printMatchingAccounts prints the details of every account that matches login.
func printMatchingAccounts(to *terminal, a *control.Accounts, login string) {
	if len(a.Accounts) == 0 {
		fmt.Fprintf(to.out, "nobody has logged in as %s in the last %s\n", quoteLogin(login), pluralize(a.Days, "day", "days"))
		return
	}
	for i := range a.Accounts {
		if i > 0 {
			fmt.Fprintln(to.out)
		}
		printAccount(to, &a.Accounts[i], a.Server)
	}
}

func printAccount(to *terminal, x *control.Account, server string) {
	p := to.newFieldPrinter("", 10)
	p("login", "%s", quoteLogin(x.Login))
	if len(x.Also) > 0 {
		p("", "also %s: both log in from the same source in the same moment", quoteLogin(strings.Join(x.Also, ", ")))
	}
	if x.Last.IsZero() {
		p("last", "nobody has logged in")
	} else {
		p("last", "%s", control.LocalTime(x.Last))
	}
	if x.Guessed != nil {
		p("GUESSED", "%s: %s", control.LocalTime(x.Guessed.Since), formatBruteForce(x.Guessed))
	}
	for _, k := range x.Cases {
		if k.Kind == control.CaseGuessed && x.Guessed != nil && !k.Done {
			continue // The brute-force attack was already printed above.
		}
		over := ""
		if k.Done {
			over = " (over)"
		}
		p("case", "%s: %s%s", control.LocalTime(k.Since), formatAccountCase(&k), over)
		if len(k.Queue) > 0 {
			p("", "messages %s", formatQueueIDs(k.Queue))
		}
		if k.Kind == control.CaseHacked && !k.Done {
			printRemediation(p, x.Login, &k, server)
		}
	}
	printOutboundStats(p, x.Mail)
	if len(x.Networks) > 0 {
		fmt.Fprintln(to.out)
		w := to.newTable()
		fmt.Fprintln(w, addZoneToHeader("LOGS IN FROM\tSINCE\tLAST\tDAYS\tOTHER ACCOUNTS THERE"))
		for _, n := range x.Networks {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\n", n.Network, formatTimeCell(n.First), formatTimeCell(n.Last), n.Days, n.Others)
		}
		w.Flush()
	}
	if len(x.Failures) > 0 {
		fmt.Fprintln(to.out)
		w := to.newTable()
		fmt.Fprintln(w, addZoneToHeader("FAILS FROM\tSINCE\tLAST\tTIMES\tOTHER ACCOUNTS THERE"))
		for _, f := range x.Failures {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\n", control.ShortPrefix(f.Source), formatTimeCell(f.Since), formatTimeCell(f.Last), f.Times, f.Others)
		}
		w.Flush()
	}
}

// quoteLogin quotes login if it contains unusual characters. Logins are untrusted, because a client can try any name.
func quoteLogin(login string) string {
	if strings.Trim(strings.ToLower(login), "abcdefghijklmnopqrstuvwxyz0123456789-_.+@/, ") == "" {
		return login
	}
	return quoteText(login)
}
