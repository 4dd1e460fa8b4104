package commands

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

// This file shows an account's outbound mail statistics and the steps to stop the abuse of a compromised account.

// accountsClearCommand returns the `accounts clear` command, which closes the open incidents (cases) of an account.
func accountsClearCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "clear", Usage: "close the cases of an account", ArgsUsage: "LOGIN",
		Description: "With --was-him the account's owner sent the mail, and the same is no case again. With --mended somebody else did, and cannot any more.\n" +
			"A login is also unlocked, if the config has unlock_hook.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "was-him", Usage: "nobody else has used it"},
			&cli.BoolFlag{Name: "mended", Usage: "it has a new password, or the script that sent is gone"},
		},
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 1, 1, "accounts clear LOGIN"); err != nil {
				return err
			}
			if x.Bool("was-him") == x.Bool("mended") {
				return newUsageError("--was-him: the owner sent it; --mended: somebody else did, and cannot any more", "how did it end?")
			}
			var d control.Done
			if err := c.post(x.Context, c.client, "/v1/accounts/clear", control.ClearRequest{Login: x.Args().First(), WasHim: x.Bool("was-him")}, &d); err != nil {
				return err
			}
			return c.render(d, func() { fmt.Fprintln(c.out, d.Words) })
		},
	}
}

// accountsQueueCommand returns the `accounts queue` command, which prints the queue IDs of suspect messages as input
// for the MTA's queue tools.
func accountsQueueCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "queue", Usage: "print the ids of the messages in the cases of an account", ArgsUsage: "LOGIN",
		Description: "It prints one id a line, for the command that takes them out of the queue. `accounts LOGIN` says which one that is here.",
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 1, 1, "accounts queue LOGIN"); err != nil {
				return err
			}
			var a control.Accounts
			if err := c.get(x.Context, "/v1/accounts", url.Values{"login": {x.Args().First()}}, &a); err != nil {
				return err
			}
			ids := []string{}
			for i := range a.Accounts {
				for _, k := range a.Accounts[i].Cases {
					ids = append(ids, k.Queue...)
				}
			}
			return c.render(ids, func() {
				for _, id := range ids {
					fmt.Fprintln(c.out, id)
				}
			})
		},
	}
}

// queueDeleteCommands maps each MTA to a shell command that removes the messages whose queue IDs are on standard input.
// See postsuper(1), exim(8), smtpctl(8) and cancelmsg(1). Sendmail has no delete command, so its messages are
// quarantined instead (sendmail(8), -Q).
var queueDeleteCommands = map[string]string{
	"postfix":   "postsuper -d -",
	"exim":      "xargs -r exim -Mrm",
	"opensmtpd": "xargs -r -n1 smtpctl remove",
	"sendmail":  "xargs -r -I{} sendmail -Qhacked -qI{}",
	"courier":   "xargs -r -n1 cancelmsg",
}

// printOutboundStats prints how much mail an account sends, and the signals that suggest it is compromised.
func printOutboundStats(p fieldPrinter, m *control.AccountMail) {
	if m == nil {
		return
	}
	p("sends", "%s in this hour, on earlier days up to %d", pluralize(m.Hour, "recipient", "recipients"), m.Usual)
	if len(m.Signs) == 0 {
		return
	}
	var signs []string
	for _, s := range m.Signs {
		signs = append(signs, fmt.Sprintf("%s %d", s.Sign, s.Points))
	}
	p("", "%s for somebody else, an alarm takes %d: %s", pluralize(m.Points, "point", "points"), m.Limit, strings.Join(signs, ", "))
}

// printRemediation prints the steps to take for a compromised account. Scripts and relay hosts get different steps,
// because they have no password or sessions.
func printRemediation(p fieldPrinter, login string, k *control.AccountCase, server string) {
	script, _, _ := strings.Cut(k.Place, ".php:")
	switch {
	case script != k.Place:
		p("do", "look at this script; until then it stops with: chmod 000 %s", quoteShellOperand(script+".php"))
	case strings.HasPrefix(k.Place, "/"):
		p("do", "find the script that sends, and stop it with chmod 000. The files that are new there: find %s -type f -mtime -30 -ls", quoteShellOperand(k.Place))
	case k.Place != "":
		p("do", "find the script %s, and stop it with chmod 000", quoteShellOperand(k.Place))
	case k.Of == control.OfProgram:
		p("do", "find the web form, script or cron job that sends as this user, and stop it")
	case k.Of == control.OfMachine:
		p("do", "find the program that sends on this machine, and stop it")
	default:
		p("do", "lock the account or give it a new password, and end its sessions (Dovecot: doveadm kick %s)", quoteShellOperand(login))
	}
	if command := queueDeleteCommands[server]; command != "" {
		p("", "take its mail out of the queue: mxshieldctl accounts queue %s | %s", quoteShellOperand(login), command)
	}
	p("", "then: mxshieldctl accounts clear --mended %s    (or --was-him, if the owner sent it)", quoteShellOperand(login))
}

// quoteShellOperand quotes login for a shell command line, and prepends "--" if it could be mistaken for an option.
func quoteShellOperand(login string) string {
	plain := strings.Trim(strings.ToLower(login), "abcdefghijklmnopqrstuvwxyz0123456789-_.+@/") == ""
	if !plain || login == "" {
		login = "'" + strings.ReplaceAll(control.Printable(login), "'", `'\''`) + "'"
	}
	if strings.HasPrefix(strings.TrimPrefix(login, "'"), "-") {
		return "-- " + login
	}
	return login
}

// formatQueueIDs formats the first 20 queue IDs and counts the rest.
func formatQueueIDs(ids []string) string {
	const maxShown = 20
	text := strings.Join(ids[:min(len(ids), maxShown)], " ")
	if more := len(ids) - maxShown; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
