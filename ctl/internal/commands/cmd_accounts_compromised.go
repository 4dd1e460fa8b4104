package commands

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// This file shows an account's outbound mail statistics and the steps to stop the abuse of a compromised account.

// accountsClearCommand returns the `accounts clear` command, which closes the open incidents (cases) of an account.
func accountsClearCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "clear", Usage: "close the open incidents of an account", ArgsUsage: "LOGIN",
		Description: "Give either --false-positive or --fixed. After --false-positive, the same sending pattern does not raise another alert.\n" +
			"If unlock_hook is configured, the account is also unlocked.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "false-positive", Usage: "record that the account's owner sent the mail"},
			&cli.BoolFlag{Name: "fixed", Usage: "record that the account was compromised and is now secured (password changed or script removed)"},
			// These are the former names of the two flags.
			&cli.BoolFlag{Name: "was-him", Hidden: true},
			&cli.BoolFlag{Name: "mended", Hidden: true},
		},
		Action: withArgs(1, 1, "accounts clear LOGIN --false-positive|--fixed", func(x *cli.Context) error {
			falsePositive := x.Bool("false-positive") || x.Bool("was-him")
			fixed := x.Bool("fixed") || x.Bool("mended")
			if falsePositive == fixed {
				return newUsageError("use --false-positive if the owner sent the mail, or --fixed if the account was compromised and is now secured", "exactly one of --false-positive and --fixed is required")
			}
			return postChange(c, x, "/v1/accounts/clear", control.ClearRequest{Login: x.Args().First(), WasHim: falsePositive})
		}),
	}
}

// accountsQueueCommand returns the `accounts queue` command, which prints the queue IDs of suspect messages as input
// for the MTA's queue tools.
func accountsQueueCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:        "queue",
		Usage:       "print the queue IDs of the messages in an account's incidents",
		ArgsUsage:   "LOGIN",
		Description: "Prints one queue ID per line, as input for the command that removes messages from the mail queue.\n`mxshieldctl accounts LOGIN` shows that command for the local mail server.",
		Action: withArgs(1, 1, "accounts queue LOGIN", func(x *cli.Context) error {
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
		}),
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
	p("outbound", "%s this hour (up to %d on earlier days)", hint.Count(m.Hour, "recipient", "recipients"), m.Usual)
	if len(m.Signs) == 0 {
		return
	}
	var signs []string
	for _, s := range m.Signs {
		signs = append(signs, fmt.Sprintf("%s %+d", displayName(signNames, s.Sign), s.Points))
	}
	p("", "compromise score %d (alert threshold %d): %s", m.Points, m.Limit, strings.Join(signs, ", "))
}

// printRemediation prints the steps to take for a compromised account. Scripts and relay hosts get different steps,
// because they have no password or sessions.
func printRemediation(p fieldPrinter, login string, k *control.AccountCase, server string) {
	if k.LockState() == control.LockUnlockFailed {
		p("action", "fix the error that `mxshieldctl status` shows for unlock_hook, then run again: mxshieldctl accounts clear --fixed %s", quoteShellOperand(login))
		return
	}
	script, _, _ := strings.Cut(k.Place, ".php:")
	switch {
	case script != k.Place:
		p("action", "inspect the script, and disable it in the meantime: chmod 000 %s", quoteShellOperand(script+".php"))
	case strings.HasPrefix(k.Place, "/"):
		p("action", "find the sending script and disable it with chmod 000; list recently changed files with: find %s -type f -mtime -30 -ls", quoteShellOperand(k.Place))
	case k.Place != "":
		p("action", "find the script %s and disable it with chmod 000", quoteShellOperand(k.Place))
	case k.Of == control.OfProgram:
		p("action", "find and disable the web form, script or cron job that sends mail as this user")
	case k.Of == control.OfMachine:
		p("action", "find and stop the program that sends mail from that host")
	case k.LockState() == control.LockConfirmed:
		p("action", "the account is locked; change its password before you unlock it")
	case k.LockState() == control.LockUnconfirmed:
		p("action", "check whether account_hook has locked the account, change its password, and close its sessions (Dovecot: doveadm kick %s)", quoteShellOperand(login))
	case k.LockState() == control.LockUsed:
		p("action", "the account was unlocked, or an SMTP session is still open; change its password, and restart the mail server to close its sessions")
	default:
		p("action", "lock the account or change its password, and close its sessions (Dovecot: doveadm kick %s)", quoteShellOperand(login))
	}
	if command := queueDeleteCommands[server]; command != "" {
		p("", "remove its mail from the queue: mxshieldctl accounts queue %s | %s", quoteShellOperand(login), command)
	}
	p("", "then run: mxshieldctl accounts clear --fixed %s    (or --false-positive if the owner sent the mail)", quoteShellOperand(login))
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
