package commands

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// compromisedAccount returns a response that describes one compromised account.
func compromisedAccount(login string, now time.Time) control.Accounts {
	c := control.AccountCase{
		Login: login,
		Kind:  control.CaseHacked,
		Since: now,
		Text:  "900 recipients in one hour, usually at most 20; 40% bounced or rejected; logins from 7 new networks",
	}
	for i := range 22 {
		c.Queue = append(c.Queue, fmt.Sprintf("4ZkQ%02dz", i))
	}
	return control.Accounts{
		Now:    now,
		Days:   30,
		Known:  1,
		Server: "postfix",
		Accounts: []control.Account{{
			Login: login, Last: now, Cases: []control.AccountCase{c},
			Mail: &control.AccountMail{Hour: 900, Usual: 20, Points: 180, Limit: 100, Signs: []control.MailSign{{Sign: "failures", Points: 150}, {Sign: "many recipients", Points: 30}}},
		}},
	}
}

// TestQuoteShellOperand checks that a shell would pass each login on as a single literal operand.
func TestQuoteShellOperand(t *testing.T) {
	for login, want := range map[string]string{
		"anna@example.org": "anna@example.org", "-rf": "-- -rf", "a b": "'a b'", "$(id)": "'$(id)'", "it's": `'it'\''s'`, "-x;id": "-- '-x;id'", "": "''",
	} {
		if got := quoteShellOperand(login); got != want {
			t.Errorf("%q: %s, want %s", login, got, want)
		}
	}
}

// TestRemediationMatchesSenderType checks that a password change is suggested only for logins, and that script paths
// from the log are shell-quoted.
func TestRemediationMatchesSenderType(t *testing.T) {
	for _, c := range []struct{ senderType, script, want string }{
		{"", "", "change its password"}, {control.OfMachine, "", "from that host"}, {control.OfProgram, "", "web form"}, {control.OfProgram, "contact.php", "find the script contact.php"},
		{control.OfProgram, "/home/shop/img", "find /home/shop/img -type f"}, {control.OfProgram, "/home/$(id)/x", "find '/home/$(id)/x' -type f"},
		{control.OfProgram, "/home/shop/a b.php:12", "chmod 000 '/home/shop/a b.php'"},
	} {
		var got []string
		k := control.AccountCase{Of: c.senderType, Place: c.script}
		printRemediation(func(_, format string, args ...any) { got = append(got, fmt.Sprintf(format, args...)) }, "www-data", &k, "postfix")
		if len(got) != 3 || !strings.Contains(got[0], c.want) || strings.Contains(got[0], "password") != (c.senderType == "") {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func TestAccountsShowLockState(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	for _, c := range []struct{ state, summary, action string }{
		{control.LockConfirmed, "(locked by account_hook at ", "the account is locked"},
		{control.LockUnconfirmed, "did not report a lock", "check whether"},
		{control.LockFailed, "account_hook failed", "lock the account or"},
		{control.LockUsed, "used again", "the account was unlocked"},
		{control.LockUnlockFailed, "may still be locked", "run again"},
	} {
		a := compromisedAccount("anna", now)
		k := &a.Accounts[0].Cases[0]
		k.Locks = []control.AccountLock{{Login: "anna", State: c.state, Time: now}}
		k.Done = c.state == control.LockUnlockFailed
		var list, details strings.Builder
		printAccounts(&terminal{out: &list}, &a)
		printMatchingAccounts(&terminal{out: &details}, &a, "anna")
		if text := details.String(); !strings.Contains(list.String(), c.summary) || !strings.Contains(text, c.summary) || !strings.Contains(text, c.action) ||
			strings.Contains(text, "lock the account") != (c.state == control.LockFailed) {
			t.Errorf("%s:\n%s\n%s", c.state, &list, text)
		}
	}
}
