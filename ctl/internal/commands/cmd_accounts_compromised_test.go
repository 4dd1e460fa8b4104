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
	incident := control.AccountCase{
		Login: login,
		Kind:  control.CaseHacked,
		Since: now,
		Text:  "900 recipients in one hour, usually at most 20; 40% bounced or rejected; logins from 7 new networks",
	}
	for i := range 22 {
		incident.Queue = append(incident.Queue, fmt.Sprintf("4ZkQ%02dz", i))
	}

	return control.Accounts{
		Now:    now,
		Days:   30,
		Known:  1,
		Server: "postfix",
		Accounts: []control.Account{{
			Login: login,
			Last:  now,
			Cases: []control.AccountCase{incident},
			Mail: &control.AccountMail{
				Hour:   900,
				Usual:  20,
				Points: 180,
				Limit:  100,
				Signs:  []control.MailSign{{Sign: "failures", Points: 150}, {Sign: "many recipients", Points: 30}},
			},
		}},
	}
}

// TestQuoteShellOperand checks that a shell would pass each login on as a single literal operand.
func TestQuoteShellOperand(t *testing.T) {
	for login, want := range map[string]string{
		"anna@example.org": "anna@example.org",
		"-rf":              "-- -rf",
		"a b":              "'a b'",
		"$(id)":            "'$(id)'",
		"it's":             `'it'\''s'`,
		"-x;id":            "-- '-x;id'",
		"":                 "''",
	} {
		if got := quoteShellOperand(login); got != want {
			t.Errorf("quoteShellOperand(%q) = %s, want %s", login, got, want)
		}
	}
}

// TestRemediationMatchesSenderType checks that a password change is suggested only for logins, and that script paths
// from the log are shell-quoted.
func TestRemediationMatchesSenderType(t *testing.T) {
	const login = "" // the sender type of an ordinary account
	for _, tt := range []struct{ senderType, script, want string }{
		{login, "", "change its password"},
		{control.OfMachine, "", "from that host"},
		{control.OfProgram, "", "web form"},
		{control.OfProgram, "contact.php", "find the script contact.php"},
		{control.OfProgram, "/home/shop/img", "find /home/shop/img -type f"},
		{control.OfProgram, "/home/$(id)/x", "find '/home/$(id)/x' -type f"},
		{control.OfProgram, "/home/shop/a b.php:12", "chmod 000 '/home/shop/a b.php'"},
	} {
		var steps []string
		collect := func(_, format string, args ...any) { steps = append(steps, fmt.Sprintf(format, args...)) }

		printRemediation(collect, "www-data", &control.AccountCase{Of: tt.senderType, Place: tt.script}, "postfix")

		what := fmt.Sprintf("advice for sender type %q and script %q", tt.senderType, tt.script)
		if len(steps) != 4 {
			t.Fatalf("%s = %q, want 4 lines", what, steps)
		}
		wantContains(t, what, steps[0], tt.want)
		if tt.senderType == login {
			wantContains(t, what, steps[0], "password")
		} else {
			wantLacks(t, what, steps[0], "password")
		}
	}
}

// TestRemediationWithoutQueueIDs checks that no command is suggested that would delete nothing. An incident has no
// queue IDs if a peer or an operator has opened it, even if the account has sent spam through this node.
func TestRemediationWithoutQueueIDs(t *testing.T) {
	var advice strings.Builder
	collect := func(_, format string, args ...any) { fmt.Fprintf(&advice, format+"\n", args...) }

	printRemediation(collect, "anna", &control.AccountCase{}, "postfix")

	wantContains(t, "the advice", advice.String(), "search the queue")
	wantLacks(t, "the advice", advice.String(), "accounts queue")
}

func TestAccountsShowLockState(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	for _, tt := range []struct{ state, summary, action string }{
		{control.LockConfirmed, "(locked by account_hook at ", "the account is locked"},
		{control.LockUnconfirmed, "did not report a lock", "check whether"},
		{control.LockFailed, "account_hook failed", "lock the account or"},
		{control.LockUsed, "used again", "the account was unlocked"},
		{control.LockUnlockFailed, "may still be locked", "run again"},
	} {
		accounts := compromisedAccount("anna", now)
		incident := &accounts.Accounts[0].Cases[0]
		incident.Locks = []control.AccountLock{{Login: "anna", State: tt.state, Time: now}}
		incident.Done = tt.state == control.LockUnlockFailed // an account is unlocked when its incident is closed

		var list, details strings.Builder
		printAccounts(&terminal{out: &list}, &accounts)
		printMatchingAccounts(&terminal{out: &details}, &accounts, "anna")

		wantContains(t, "list in the state "+tt.state, list.String(), tt.summary)
		wantContains(t, "details in the state "+tt.state, details.String(), tt.summary, tt.action)
		if tt.state != control.LockFailed {
			wantLacks(t, "details in the state "+tt.state, details.String(), "lock the account")
		}
	}
}
