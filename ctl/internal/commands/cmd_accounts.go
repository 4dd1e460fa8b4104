package commands

import (
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func accountCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "accounts", Usage: "show compromised or attacked accounts, or the login history of one account", ArgsUsage: "[LOGIN]",
		Description: "Without LOGIN, lists the accounts that need attention. With LOGIN, shows the networks from which the account logs in\n" +
			"and its failed logins. A LOGIN without a domain matches that user name in every domain.",
		Action: withArgs(0, 1, "accounts [LOGIN]", func(x *cli.Context) error {
			login := x.Args().First()
			return show(c, x, "/v1/accounts", url.Values{"login": {login}}, func(a *control.Accounts) {
				if login == "" {
					printAccounts(c.terminal, a)
				} else {
					printMatchingAccounts(c.terminal, a, login)
				}
			})
		}),
		Subcommands: []*cli.Command{accountsClearCommand(c), {
			Name: "forget", Usage: "delete all stored data about an account", ArgsUsage: "LOGIN",
			Action: withArgs(1, 1, "accounts forget LOGIN", func(x *cli.Context) error {
				return postChange(c, x, "/v1/accounts/forget", control.AccountRequest{Login: x.Args().First()})
			}),
		}, accountsQueueCommand(c)},
	}}
}

// printAccounts prints one line for each account problem that needs the operator's attention.
func printAccounts(to *terminal, a *control.Accounts) {
	if len(a.Accounts) == 0 {
		fmt.Fprintf(to.out, "no problems found (%s tracked)\n", hint.Count(a.Known, "account", "accounts"))
		return
	}
	w := to.newTable()
	fmt.Fprintln(w, addZoneToHeader("LOGIN\tSINCE\tPROBLEM"))
	for i := range a.Accounts {
		x := &a.Accounts[i]
		if g := x.Guessed; g != nil {
			fmt.Fprintf(w, "%s\t%s\t%s\n", quoteLogin(x.Login), formatTimeCell(g.Since), formatBruteForce(g))
		}
		for _, k := range x.Cases {
			if k.NeedsAttention() && k.Kind != control.CaseGuessed {
				fmt.Fprintf(w, "%s\t%s\t%s\n", quoteLogin(x.Login), formatTimeCell(k.Since), formatAccountCase(&k))
			}
		}
		for _, f := range x.Failures {
			if f.Known && x.Guessed == nil && !isLocked(x) { // a locked account fails with the right password too
				fmt.Fprintf(w, "%s\t%s\t%s\n", quoteLogin(x.Login), formatTimeCell(f.Since), formatLoginFailure(&f))
			}
		}
	}
	w.Flush()
}

// formatAccountCase describes an incident (case) that was recorded for an account. If the account is compromised, it
// states that first, because the incident's text lists only the symptoms.
func formatAccountCase(k *control.AccountCase) string {
	switch lock := k.DescribeLock(); {
	case k.Kind != control.CaseHacked:
		return k.Text
	case lock != "":
		return "possibly compromised (" + lock + "): " + k.Text
	}
	return "possibly compromised: " + k.Text
}

func isLocked(x *control.Account) bool {
	return slices.ContainsFunc(x.Cases, func(k control.AccountCase) bool {
		return k.LockState() == control.LockConfirmed
	})
}

func formatBruteForce(g *control.AccountGuess) string {
	t := "distributed brute force from about " + hint.Count(g.Sources, "client", "clients")
	// Omit the failure count if it is below the source count. That happens when the sources were counted across the
	// cluster, but the failures only on this host.
	if g.Failures >= g.Sources {
		t += fmt.Sprintf(", %s", hint.Count(g.Failures, "failed login", "failed logins"))
	}
	if g.Members > 0 {
		t += fmt.Sprintf("; also seen by %s", hint.Count(g.Members, "peer", "peers"))
	}
	return t
}

func formatLoginFailure(f *control.AccountFailure) string {
	t := fmt.Sprintf("wrong password from %s, %s", control.ShortPrefix(f.Source), hint.Count(f.Times, "failed login", "failed logins"))
	if f.Blocked {
		t += "; this IP address is BLOCKED"
	}
	if f.Others > 0 {
		t += fmt.Sprintf("; %s in from that network", hint.Count(f.Others, "other account logs", "other accounts log"))
	}
	return t
}

// printMatchingAccounts prints the details of every account that matches login.
func printMatchingAccounts(to *terminal, a *control.Accounts, login string) {
	if len(a.Accounts) == 0 {
		fmt.Fprintf(to.out, "no logins as %s on this node in the last %s\n", quoteLogin(login), hint.Count(a.Days, "day", "days"))
		fmt.Fprintln(to.out, "to ask all nodes of a cluster whether the user is blocked, run `mxshieldctl why` with the same name")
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
		p("", "also logged as %s (simultaneous logins from one client)", quoteLogin(strings.Join(x.Also, ", ")))
	}
	if x.Last.IsZero() {
		p("last login", "none")
	} else {
		p("last login", "%s", control.LocalTime(x.Last))
	}
	if x.Guessed != nil {
		p("ATTACKED", "%s: %s", control.LocalTime(x.Guessed.Since), formatBruteForce(x.Guessed))
	}
	for _, k := range x.Cases {
		if k.Kind == control.CaseGuessed && x.Guessed != nil && !k.Done {
			continue // The brute-force attack was already printed above.
		}
		over := ""
		if k.Done {
			over = " (closed)"
		}
		p("incident", "%s: %s%s", control.LocalTime(k.Since), formatAccountCase(&k), over)
		if len(k.Queue) > 0 {
			p("", "queue IDs: %s", formatQueueIDs(k.Queue))
		}
		if k.Kind == control.CaseHacked && k.NeedsAttention() {
			printRemediation(p, x.Login, &k, server)
		}
	}
	printOutboundStats(p, x.Mail)
	if len(x.Networks) > 0 {
		fmt.Fprintln(to.out)
		w := to.newTable()
		fmt.Fprintln(w, addZoneToHeader("LOGINS FROM\tSINCE\tLAST\tDAYS\tOTHER ACCOUNTS\tBLOCKED"))
		for _, n := range x.Networks {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\n", n.Network, formatTimeCell(n.First), formatTimeCell(n.Last), n.Days, n.Others, formatBlockedCell(n.Blocked, n.Source))
		}
		w.Flush()
	}
	if len(x.Failures) > 0 {
		fmt.Fprintln(to.out)
		w := to.newTable()
		fmt.Fprintln(w, addZoneToHeader("FAILED LOGINS FROM\tSINCE\tLAST\tFAILURES\tOTHER ACCOUNTS\tBLOCKED"))
		for _, f := range x.Failures {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\n", control.ShortPrefix(f.Source), formatTimeCell(f.Since), formatTimeCell(f.Last), f.Times, f.Others, formatBlockedCell(f.Blocked, f.Source))
		}
		w.Flush()
	}
}

func formatBlockedCell(isBlocked bool, client netip.Prefix) string {
	if !isBlocked {
		return "-"
	}
	return control.ShortPrefix(client) + " is BLOCKED"
}

// quoteLogin quotes login if it contains unusual characters. Logins are untrusted, because a client can try any name.
func quoteLogin(login string) string {
	if strings.Trim(strings.ToLower(login), "abcdefghijklmnopqrstuvwxyz0123456789-_.+@/, ") == "" {
		return login
	}
	return quoteText(login)
}
