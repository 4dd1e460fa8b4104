//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// recordArgsHookScript is the format of a hook that appends its arguments to a file, each followed by "|". The format's
// argument is the path of that file.
const recordArgsHookScript = `#!/bin/sh
printf '%%s|' "$@" >>%s
`

// TestCompromisedAccountIsReportedAndQueuePurged has a botnet send spam through Postfix with a stolen password. The
// operator must be warned, the hook must run once, and the queue IDs that `accounts queue` prints must cover all of the
// spam and no other mail.
func TestCompromisedAccountIsReportedAndQueuePurged(t *testing.T) {
	r := newRig(t, lab.Options{Main: map[string]string{
		"default_transport": "virtual:",                                        // bounces all recipients
		"transport_maps":    "inline:{ { example.com = smtp:[127.0.0.1]:1 } }", // defers: no listener
	}}, "")

	hookOutput := filepath.Join(r.dir, "hook-arguments")
	hook := filepath.Join(r.dir, "hook")
	script := fmt.Sprintf(recordArgsHookScript, hookOutput)
	mustSucceed(t, os.WriteFile(hook, []byte(script), 0o755))
	r.writeConfig("account_hook: " + hook + "\nunlock_hook: " + hook + "\n")
	r.start()

	send := func(user string, from netip.Addr, to string) {
		o := lab.LegitimateOptions{
			Talk:     longTimeouts,
			User:     user,
			Password: "secret",
			To:       []string{to},
		}
		if got := r.sendMail(from, submissionAddr, o); got.Accepted != 1 {
			t.Fatalf("%s could not send to %s: %+v", from, to, got)
		}
	}

	// One user sends a legitimate message, and the botnet sends spam as another. Mail to example.net bounces, and mail
	// to example.com stays in the queue.
	send("user2@example.org", lab.Legitimate4, "friend@example.com")
	const spamMessages = 50
	domains := []string{"example.net", "example.com"}
	for i, from := range lab.Sources(lab.Attack4, spamMessages) {
		recipient := fmt.Sprintf("victim%d@%s", i, domains[i%len(domains)])
		send("user1@example.org", from, recipient)
	}
	r.eventually("Postfix has logged a delivery attempt for each spam message", func() bool {
		return countLines(t, r.mta.LogPath(), "to=<victim") >= spamMessages
	})
	r.awaitLogRead()

	// Only the account of the botnet is reported.
	r.eventually("the hook is called", func() bool {
		b, _ := os.ReadFile(hookOutput)
		return len(b) > 0
	})
	warnings := r.warnings()
	expectContains(t, "warnings", warnings, "possibly compromised account is sending mail: user1@example.org (")
	expectLacks(t, "warnings", warnings, "user2")

	instructions := r.mustCtl("accounts", "user1@example.org")
	t.Log(instructions)
	expectContains(t, "accounts user1@example.org", instructions, "postsuper -d -")
	unaffected := ctlJSON[control.Accounts](r, "accounts", "user2@example.org").Accounts
	if len(unaffected) != 1 || len(unaffected[0].Cases) != 0 {
		t.Errorf("accounts user2@example.org = %+v, want one account without a case", unaffected)
	}

	// Following the instructions removes only the spam from the queue.
	ids := r.mustCtl("accounts", "queue", "user1@example.org")
	postfix := r.mta.(*lab.Postfix)
	deleteByID := "printf '%s' '" + ids + "' | postsuper -d -"
	if out, err := postfix.Run("sh", "-c", deleteByID); err != nil {
		t.Fatalf("postsuper: %v: %s", err, out)
	}
	out, err := postfix.Run("postqueue", "-p")
	if err != nil {
		t.Errorf("postqueue: %v", err)
	}
	expectContains(t, "the queue", string(out), "friend@example.com")
	expectLacks(t, "the queue", string(out), "victim")

	// The hook has run once, with two arguments.
	args := readFile(t, hookOutput)
	if !strings.HasPrefix(args, "user1@example.org|") || strings.Count(args, "|") != 2 {
		t.Errorf("the hook received %q, want one call with user1@example.org and a reason", args)
	}

	// Closing the case requires its outcome, and unlocks the account.
	r.expectCtl(ctlExitUsage, "--false-positive", "accounts", "clear", "user1@example.org")
	r.mustCtl("accounts", "clear", "user1@example.org", "--fixed")
	r.eventually("the hook is called to unlock it", func() bool {
		b, _ := os.ReadFile(hookOutput)
		return strings.Count(string(b), "user1@example.org|") == 2
	})
	expectContains(t, "accounts", r.mustCtl("accounts"), "no problems found")
}
