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

func accountsCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "accounts",
		Usage:     "show compromised or attacked accounts, or the login history of one account",
		ArgsUsage: "[LOGIN]",
		Description: "Without LOGIN, lists the accounts that need attention. " +
			"With LOGIN, shows the networks from which the account logs in\n" +
			"and its failed logins. A LOGIN without a domain matches that user name in every domain.",
		Action:      withArgs(0, 1, "accounts [LOGIN]", c.showAccounts),
		Subcommands: []*cli.Command{accountsClearCommand(c), accountsForgetCommand(c), accountsQueueCommand(c)},
	}
}

func accountsForgetCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "forget",
		Usage:     "delete all stored data about an account",
		ArgsUsage: "LOGIN",
		Action: withArgs(1, 1, "accounts forget LOGIN", func(cmd *cli.Context) error {
			return c.postChange(cmd.Context, "/v1/accounts/forget", control.AccountRequest{Login: cmd.Args().First()})
		}),
	}
}

func (c *ctl) showAccounts(cmd *cli.Context) error {
	login := cmd.Args().First()
	return show(cmd.Context, c, "/v1/accounts", url.Values{"login": {login}}, func(to *terminal, a *control.Accounts) {
		if login == "" {
			printAccounts(to, a)
		} else {
			printMatchingAccounts(to, a, login)
		}
	})
}

// printAccounts prints one line for each account problem that needs the operator's attention.
func printAccounts(to *terminal, a *control.Accounts) {
	if len(a.Accounts) == 0 {
		to.printf("no problems found (%s tracked)\n", hint.Count(a.Known, "account", "accounts"))
		return
	}

	table := to.newTable("LOGIN", "SINCE", "PROBLEM")
	for _, account := range a.Accounts {
		login := quoteLogin(account.Login)
		if g := account.Guessed; g != nil {
			table.addRow(login, formatTimeCell(g.Since), formatBruteForce(g))
		}
		for _, incident := range account.Cases {
			if incident.NeedsAttention() && incident.Kind != control.CaseGuessed {
				table.addRow(login, formatTimeCell(incident.Since), formatAccountCase(&incident))
			}
		}
		for _, f := range account.Failures {
			// A locked account fails with the right password too.
			if f.Known && account.Guessed == nil && !isLocked(&account) {
				table.addRow(login, formatTimeCell(f.Since), formatLoginFailure(&f))
			}
		}
	}
	table.flush()
}

// formatAccountCase describes an incident (case) that was recorded for an account. If the account is compromised, it
// states that first, because the incident's text lists only the symptoms.
func formatAccountCase(incident *control.AccountCase) string {
	switch lock := incident.DescribeLock(); {
	case incident.Kind != control.CaseHacked:
		return incident.Text
	case lock != "":
		return "possibly compromised (" + lock + "): " + incident.Text
	}
	return "possibly compromised: " + incident.Text
}

func isLocked(account *control.Account) bool {
	return slices.ContainsFunc(account.Cases, func(incident control.AccountCase) bool {
		return incident.LockState() == control.LockConfirmed
	})
}

func formatBruteForce(g *control.AccountGuess) string {
	text := "distributed brute force from about " + hint.Count(g.Sources, "client", "clients")
	// Omit the failure count if it is below the source count. That happens when the sources were counted across the
	// cluster, but the failures only on this host.
	if g.Failures >= g.Sources {
		text += ", " + hint.Count(g.Failures, "failed login", "failed logins")
	}
	if g.Members > 0 {
		text += "; also seen by " + hint.Count(g.Members, "peer", "peers")
	}
	return text
}

func formatLoginFailure(f *control.AccountFailure) string {
	text := fmt.Sprintf("wrong password from %s, %s",
		control.ShortPrefix(f.Source), hint.Count(f.Times, "failed login", "failed logins"))
	if f.Blocked {
		text += "; this IP address is BLOCKED"
	}
	if f.Others > 0 {
		text += "; " + hint.Count(f.Others, "other account logs", "other accounts log") + " in from that network"
	}
	return text
}

// printMatchingAccounts prints the details of every account that matches login.
func printMatchingAccounts(to *terminal, a *control.Accounts, login string) {
	if len(a.Accounts) == 0 {
		to.printf("no logins as %s on this node in the last %s\n", quoteLogin(login), hint.Count(a.Days, "day", "days"))
		to.println("to ask all nodes of a cluster whether the user is blocked, " +
			"run `mxshieldctl why` with the same name")
		return
	}

	for i := range a.Accounts {
		if i > 0 {
			to.println()
		}
		printAccount(to, &a.Accounts[i], a.Server)
	}
}

// printAccount prints everything that is known about an account. server is the name of the local MTA.
func printAccount(to *terminal, account *control.Account, server string) {
	p := to.newFieldPrinter("", 10)
	p("login", "%s", quoteLogin(account.Login))
	if len(account.Also) > 0 {
		p("", "also logged as %s (simultaneous logins from one client)", quoteLogin(strings.Join(account.Also, ", ")))
	}
	lastLogin := "none"
	if !account.Last.IsZero() {
		lastLogin = formatTime(account.Last)
	}
	p("last login", "%s", lastLogin)

	if account.Guessed != nil {
		p("ATTACKED", "%s: %s", formatTime(account.Guessed.Since), formatBruteForce(account.Guessed))
	}
	for _, incident := range account.Cases {
		if incident.Kind == control.CaseGuessed && account.Guessed != nil && !incident.Done {
			continue // The brute-force attack was already printed above.
		}
		closed := ""
		if incident.Done {
			closed = " (closed)"
		}
		p("incident", "%s: %s%s", formatTime(incident.Since), formatAccountCase(&incident), closed)
		if len(incident.Queue) > 0 {
			const maxShown = 20
			p("", "queue IDs: %s", joinFirst(incident.Queue, " ", maxShown))
		}
		if incident.Kind == control.CaseHacked && incident.NeedsAttention() {
			printRemediation(p, account.Login, &incident, server)
		}
	}
	printOutboundStats(p, account.Mail)

	if len(account.Networks) > 0 {
		to.println()
		table := to.newTable("LOGINS FROM", "SINCE", "LAST", "DAYS", "OTHER ACCOUNTS", "BLOCKED")
		for _, n := range account.Networks {
			table.addRow(n.Network, formatTimeCell(n.First), formatTimeCell(n.Last),
				n.Days, n.Others, formatBlockedCell(n.Blocked, n.Source))
		}
		table.flush()
	}

	if len(account.Failures) > 0 {
		to.println()
		table := to.newTable("FAILED LOGINS FROM", "SINCE", "LAST", "FAILURES", "OTHER ACCOUNTS", "BLOCKED")
		for _, f := range account.Failures {
			table.addRow(control.ShortPrefix(f.Source), formatTimeCell(f.Since), formatTimeCell(f.Last),
				f.Times, f.Others, formatBlockedCell(f.Blocked, f.Source))
		}
		table.flush()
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
	if isAlphanumericOr(login, "-_.+@/, ") {
		return login
	}
	return quoteText(login)
}
