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
			if err := args(x, 0, 1, "accounts [LOGIN]"); err != nil {
				return err
			}
			login := x.Args().First()
			var a control.Accounts
			if err := c.get(x.Context, "/v1/accounts", url.Values{"login": {login}}, &a); err != nil {
				return err
			}
			return c.show(a, func() {
				if login == "" {
					printAccounts(c.terminal, &a)
				} else {
					printLogin(c.terminal, &a, login)
				}
			})
		},
		Subcommands: []*cli.Command{clearCommand(c), {
			Name: "forget", Usage: "delete what is known of a login", ArgsUsage: "LOGIN",
			Action: func(x *cli.Context) error {
				if err := args(x, 1, 1, "accounts forget LOGIN"); err != nil {
					return err
				}
				var d control.Done
				if err := c.post(x.Context, c.client, "/v1/accounts/forget", control.AccountRequest{Login: x.Args().First()}, &d); err != nil {
					return err
				}
				return c.show(d, func() { fmt.Fprintln(c.out, d.Words) })
			},
		}, queueCommand(c)},
	}}
}

// printAccounts prints a line for each matter that somebody should look at.
func printAccounts(to *terminal, a *control.Accounts) {
	if len(a.Accounts) == 0 {
		fmt.Fprintf(to.out, "nothing is wrong with any of %s\n", count(a.Known, "account", "accounts"))
		return
	}
	w := to.table()
	fmt.Fprintln(w, zoned("LOGIN\tSINCE\tWHAT"))
	for i := range a.Accounts {
		x := &a.Accounts[i]
		if g := x.Guessed; g != nil {
			fmt.Fprintf(w, "%s\t%s\t%s\n", name(x.Login), column(g.Since), guessWords(g))
		}
		for _, k := range x.Cases {
			if !k.Done && k.Kind != control.CaseGuessed {
				fmt.Fprintf(w, "%s\t%s\t%s\n", name(x.Login), column(k.Since), caseWords(&k))
			}
		}
		for _, f := range x.Failures {
			if f.Known && x.Guessed == nil {
				fmt.Fprintf(w, "%s\t%s\t%s\n", name(x.Login), column(f.Since), failureWords(&f))
			}
		}
	}
	w.Flush()
}

// caseWords say what has happened. The text of a hacked account has only the signs of it.
func caseWords(k *control.AccountCase) string {
	if k.Kind == control.CaseHacked {
		return "somebody else seems to send mail with it: " + k.Text
	}
	return k.Text
}

func guessWords(g *control.AccountGuess) string {
	t := "its password is guessed from about " + count(g.Sources, "address", "addresses")
	if g.Failures >= g.Sources { // else the number of addresses is that of the whole cluster, and the tries are this host's
		t += fmt.Sprintf(", %s so far", count(g.Failures, "try", "tries"))
	}
	if g.Members > 0 {
		t += fmt.Sprintf("; %s of the cluster see it too", count(g.Members, "other host", "other hosts"))
	}
	return t
}

func failureWords(f *control.AccountFailure) string {
	t := fmt.Sprintf("a password fails at %s, %s so far", control.ShortPrefix(f.Source), count(f.Times, "try", "tries"))
	if f.Others > 0 {
		t += fmt.Sprintf("; %s in there", count(f.Others, "other account logs", "other accounts log"))
	}
	return t
}

// printLogin prints all that is known of a login.
func printLogin(to *terminal, a *control.Accounts, login string) {
	if len(a.Accounts) == 0 {
		fmt.Fprintf(to.out, "nobody has logged in as %s in the last %s\n", name(login), count(a.Days, "day", "days"))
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
	p := to.lines("", 10)
	p("login", "%s", name(x.Login))
	if len(x.Also) > 0 {
		p("", "also %s: both log in from the same source in the same moment", name(strings.Join(x.Also, ", ")))
	}
	if x.Last.IsZero() {
		p("last", "nobody has logged in")
	} else {
		p("last", "%s", control.LocalTime(x.Last))
	}
	if x.Guessed != nil {
		p("GUESSED", "%s: %s", control.LocalTime(x.Guessed.Since), guessWords(x.Guessed))
	}
	for _, k := range x.Cases {
		if k.Kind == control.CaseGuessed && x.Guessed != nil && !k.Done {
			continue // the line above says more
		}
		over := ""
		if k.Done {
			over = " (over)"
		}
		p("case", "%s: %s%s", control.LocalTime(k.Since), caseWords(&k), over)
		if len(k.Queue) > 0 {
			p("", "messages %s", someIDs(k.Queue))
		}
		if k.Kind == control.CaseHacked && !k.Done {
			printCure(p, x.Login, &k, server)
		}
	}
	printMail(p, x.Mail)
	if len(x.Networks) > 0 {
		fmt.Fprintln(to.out)
		w := to.table()
		fmt.Fprintln(w, zoned("LOGS IN FROM\tSINCE\tLAST\tDAYS\tOTHER ACCOUNTS THERE"))
		for _, n := range x.Networks {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\n", n.Network, column(n.First), column(n.Last), n.Days, n.Others)
		}
		w.Flush()
	}
	if len(x.Failures) > 0 {
		fmt.Fprintln(to.out)
		w := to.table()
		fmt.Fprintln(w, zoned("FAILS FROM\tSINCE\tLAST\tTIMES\tOTHER ACCOUNTS THERE"))
		for _, f := range x.Failures {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\n", control.ShortPrefix(f.Source), column(f.Since), column(f.Last), f.Times, f.Others)
		}
		w.Flush()
	}
}

// name is a login as it stands if it is harmless, else quoted: anybody can try to log in under any name.
func name(login string) string {
	if strings.Trim(strings.ToLower(login), "abcdefghijklmnopqrstuvwxyz0123456789-_.+@/, ") == "" {
		return login
	}
	return quoted(login)
}
