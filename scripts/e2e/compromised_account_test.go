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

// TestCompromisedAccountIsReportedAndQueuePurged has a botnet send spam through Postfix with a stolen password. The
// operator must be warned, the hook must run once, and the queue IDs that `accounts queue` prints must cover all of the
// spam and no other mail.
func TestCompromisedAccountIsReportedAndQueuePurged(t *testing.T) {
	r := newRig(t, lab.Options{Main: map[string]string{
		"default_transport": "virtual:",                                        // bounces all recipients
		"transport_maps":    "inline:{ { example.com = smtp:[127.0.0.1]:1 } }", // defers: no listener
	}}, "")
	hookOutput := filepath.Join(r.dir, "told")
	hook := filepath.Join(r.dir, "hook")
	if err := os.WriteFile(hook, []byte("#!/bin/sh\nprintf '%s|' \"$@\" >>"+hookOutput+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	r.writeConfig("account_hook: " + hook + "\nunlock_hook: " + hook + "\n")
	r.start()
	send := func(user int, from netip.Addr, to string) {
		o := lab.LegitimateOptions{
			Talk:     longTimeouts,
			User:     fmt.Sprintf("user%d@example.org", user),
			Password: "secret",
			To:       []string{to},
		}
		if x := lab.SendLegitimateMail(t.Context(), r.topology.Net, from, submissionAddr, o); x.Accepted != 1 {
			t.Fatalf("%s could not send to %s: %+v", from, to, x)
		}
	}
	send(2, lab.Legitimate4, "friend@example.com") // this legitimate message also stays queued
	for i, from := range lab.Sources(lab.Attack4, 50) {
		send(1, from, fmt.Sprintf("victim%d@example.%s", i, [...]string{"net", "com"}[i%2]))
	}
	r.awaitLogRead()
	r.eventually("the hook is called", func() bool {
		b, _ := os.ReadFile(hookOutput)
		return len(b) > 0
	})
	if text := strings.Join(r.status().Warnings, "\n"); !strings.Contains(text, "possibly compromised account is sending mail: user1@example.org (") || strings.Contains(text, "user2") {
		t.Errorf("status warns: %s", text)
	}
	if text := r.mustCtl("accounts", "user1@example.org"); !strings.Contains(text, "postsuper -d -") {
		t.Errorf("the accounts command gives no instructions: %s", text)
	} else {
		t.Log(text)
	}
	if a := ctlJSON[control.Accounts](r, "accounts", "user2@example.org"); len(a.Accounts) != 1 || len(a.Accounts[0].Cases) != 0 {
		t.Errorf("the unaffected account: %+v", a)
	}

	ids := r.mustCtl("accounts", "queue", "user1@example.org")
	p := r.mta.(*lab.Postfix)
	if out, err := p.Run("sh", "-c", "printf '%s' '"+ids+"' | postsuper -d -"); err != nil {
		t.Fatalf("postsuper: %v: %s", err, out)
	}
	out, err := p.Run("postqueue", "-p")
	if err != nil || !strings.Contains(string(out), "friend@example.com") || strings.Contains(string(out), "victim") {
		t.Errorf("the queue has, %v: %s", err, out)
	}
	if b, err := os.ReadFile(hookOutput); err != nil || !strings.HasPrefix(string(b), "user1@example.org|") || strings.Count(string(b), "|") != 2 {
		t.Errorf("the hook received %q, %v", b, err)
	}
	if out, code := r.ctl("accounts", "clear", "user1@example.org"); code != 2 || !strings.Contains(out, "--false-positive") {
		t.Errorf("exit %d: %s", code, out)
	}
	r.mustCtl("accounts", "clear", "user1@example.org", "--fixed")
	r.eventually("the hook is called to unlock it", func() bool {
		b, _ := os.ReadFile(hookOutput)
		return strings.Count(string(b), "user1@example.org|") == 2
	})
	if text := r.mustCtl("accounts"); !strings.Contains(text, "no problems found") {
		t.Errorf("the case is still open: %s", text)
	}
}
