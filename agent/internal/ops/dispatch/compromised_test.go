package dispatch_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// An account that has sent little mail for two weeks begins to send spam. This raises an alert, and the hook receives
// the unchanged login once, even across a restart. `accounts forget` deletes all records. The login looks like a
// command-line option.
func TestCompromisedAccountIsReportedOnce(t *testing.T) {
	// Not parallel: a fork while the hook is being written would make it fail with ETXTBSY.
	const login = "-rf"
	output := filepath.Join(t.TempDir(), "output")
	hook := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(hook, []byte("#!/bin/sh\nprintf '%s|' \"$@\" >>"+output+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Hooks.Account = hook }))
	now := time.Now()
	var log agenttest.MailLog
	for day := 14; day > 0; day-- {
		for i := range 5 {
			log.Submit(now.AddDate(0, 0, -day), login, "203.0.113.7", fmt.Sprintf("friend%d@example.net", i), true)
		}
	}
	agent.ProcessLog(&log)
	if a, err := agent.Server.Accounts(login); err != nil || len(a.Accounts) != 1 || a.Accounts[0].Mail == nil || a.Accounts[0].Mail.Usual != 5 || a.Accounts[0].Cases != nil || a.Server != "postfix" {
		t.Fatalf("before: %+v, %v", a, err)
	}
	sent := 0
	spam := func(agent *agenttest.Agent) {
		for i := range 50 {
			sent++
			log.Submit(now, login, fmt.Sprintf("198.51.%d.9", 100+i%7), fmt.Sprintf("r%d@example.net", sent), i%5 > 1)
		}
		agent.ProcessLog(&log)
	}
	spam(agent)
	warnings := map[string]string{}
	agent.Accounts.Status(nil, warnings)
	if text := warnings["accounts hacked"]; !strings.Contains(text, "is sending mail: -rf (") || !strings.Contains(text, "; run `mxshieldctl accounts` for") || !strings.Contains(text, "in one hour, usually at most 5") {
		t.Errorf("%q", warnings)
	}
	if list := agent.Alerts.CompromisedAlerts(); len(list) != 1 || !strings.Contains(list[0].Text, "-rf") {
		t.Errorf("%+v", list)
	}
	stop := agenttest.Go(t, agent.Alerts.Notifier.Run)
	agenttest.Eventually(t, "the hook is called", func() bool { return agent.Alerts.Notifier.States()[0].Sent == 1 })
	stop()
	if b, err := os.ReadFile(output); err != nil || !strings.HasPrefix(string(b), "-rf|") || strings.Count(string(b), "|") != 2 {
		t.Errorf("%q, %v", b, err)
	}

	if err := agent.State.SyncAll(); err != nil {
		t.Fatal(err)
	}
	was := agent.Logins.OpenCases(control.CaseHacked, time.Time{})
	again := agent.Restart(t)
	spam(again)
	again.Accounts.Tick(now.Add(time.Minute))
	c := again.Logins.OpenCases(control.CaseHacked, time.Time{})
	if len(c) != 1 || len(was) != 1 || c[0].Text != was[0].Text || len(c[0].Queue) < 50 || again.Alerts.Notifier.States()[0].Waiting != 0 {
		t.Errorf("after a restart: %+v, %+v", c, again.Alerts.Notifier.States())
	}

	if _, err := agent.Server.ForgetAccount("root", login); err != nil {
		t.Fatal(err)
	}
	agent.Accounts.Tick(now)
	if a, err := agent.Server.Accounts(login); err != nil || len(a.Accounts) != 0 || agent.Restart(t).Accounts.Anomalies().MailStats(now, login) != nil {
		t.Errorf("forgotten: %+v, %v", a, err)
	}
}

// Hooks may compare the reason that unlock_hook receives, so it must stay as released.
func TestUnlockHookArguments(t *testing.T) {
	// Not parallel: a fork while the hook is being written would make it fail with ETXTBSY.
	output := filepath.Join(t.TempDir(), "output")
	hook := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(hook, []byte("#!/bin/sh\nprintf '%s|' \"$@\" >>"+output+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Hooks.Unlock = hook }))
	agent.Accounts.CloseIncident(&control.AccountCase{Kind: control.CaseHacked, Login: "anna"}, true, time.Now())
	agent.Accounts.CloseIncident(&control.AccountCase{Kind: control.CaseHacked, Login: "berta"}, false, time.Now())
	stop := agenttest.Go(t, agent.Alerts.Notifier.Run)
	agenttest.Eventually(t, "the hook has run twice", func() bool {
		return agent.Alerts.Notifier.States()[0].Sent == 2
	})
	stop()
	const want = "anna|nobody else has used it|berta|somebody else has used it, and cannot any more|"
	if got, err := os.ReadFile(output); err != nil || string(got) != want {
		t.Errorf("hook arguments = %q, %v; want %q", got, err, want)
	}
}

// A container network gives all clients one private address. Mail from it to the local domains is inbound. Mail to
// other domains counts as sent by a local machine.
func TestInboundMailThroughProxyIsNotOutgoing(t *testing.T) {
	t.Parallel()
	for domain, alarms := range map[string]int{"ours.example": 0, "friends.example": 1} {
		agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.OwnDomains = []string{"ours.example"} }))
		now := time.Now()
		var log agenttest.MailLog
		for i := range 400 {
			id := fmt.Sprintf("4ZkR%dz", i)
			status := "sent (250 ok)"
			if i%3 == 0 {
				status = "bounced (host inner[10.0.0.3] said: 550 5.1.1 User unknown (in reply to RCPT TO command))"
			}
			log.Printf(now, "smtpd[7]: %s: client=unknown[172.19.0.1]", id)
			log.Printf(now, "qmgr[8]: %s: from=<a@firm%d.example>, size=2000, nrcpt=1 (queue active)", id, i)
			log.Printf(now, "smtp[9]: %s: to=<u%d@%s>, relay=inner[10.0.0.3]:25, delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, status=%s", id, i, domain, status)
		}
		agent.ProcessLog(&log)
		if c := agent.Logins.OpenCases(control.CaseHacked, time.Time{}); len(c) != alarms || alarms == 1 && c[0].Of != control.OfMachine {
			t.Errorf("%s: %+v", domain, c)
		}
	}
}
