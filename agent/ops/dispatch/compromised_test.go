package dispatch_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func wantContains(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%s = %q, want it to contain %q", what, text, part)
		}
	}
}

const usualMessagesPerDay, spamMessages = 5, 50

// logUsualMail logs an account's usual mail for the last two weeks. Each message has its own recipient.
func logUsualMail(log *agenttest.MailLog, login string) {
	const isDelivered = true
	for day := 14; day > 0; day-- {
		at := time.Now().AddDate(0, 0, -day)
		for i := range usualMessagesPerDay {
			log.Submit(at, login, "203.0.113.7", fmt.Sprintf("friend%d@example.net", i), isDelivered)
		}
	}
}

// logSpam logs spam from seven networks to new recipients, of which two in five bounce. sent counts the recipients.
func logSpam(log *agenttest.MailLog, login string, at time.Time, sent *int) {
	for i := range spamMessages {
		*sent++
		source := fmt.Sprintf("198.51.%d.9", 100+i%7)
		isDelivered := i%5 > 1
		log.Submit(at, login, source, fmt.Sprintf("r%d@example.net", *sent), isDelivered)
	}
}

// writeRecordingHook creates a hook that appends each of its arguments and a "|" to the file output. Its caller must
// not be a parallel test: a fork while the hook is being written would make it fail with ETXTBSY.
func writeRecordingHook(t *testing.T) (hook, output string) {
	t.Helper()
	hook = filepath.Join(t.TempDir(), "hook")
	output = filepath.Join(t.TempDir(), "output")
	if err := os.WriteFile(hook, []byte("#!/bin/sh\nprintf '%s|' \"$@\" >>"+output+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return hook, output
}

// awaitHookCalls runs the notifier until a recording hook has run n times, and returns what it has recorded.
func awaitHookCalls(t *testing.T, agent *agenttest.Agent, output string, n uint64) string {
	t.Helper()
	stop := agenttest.Go(t, agent.Alerts.Notifier.Run)
	agenttest.Eventually(t, "the hook has run", func() bool { return agent.Alerts.Notifier.States()[0].Sent == n })
	stop()

	arguments, err := os.ReadFile(output)
	if err != nil {
		t.Fatal(err)
	}
	return string(arguments)
}

func queryAccounts(t *testing.T, agent *agenttest.Agent, login string) control.Accounts {
	t.Helper()
	response, err := agent.Server.Accounts(login)
	if err != nil {
		t.Fatalf("Accounts(%q): %v", login, err)
	}
	return response
}

// An account that has sent little mail for two weeks begins to send spam. This raises an alert, and the hook receives
// the unchanged login once, even across a restart. `accounts forget` deletes all records. The login looks like a
// command-line option.
func TestCompromisedAccountIsReportedOnce(t *testing.T) {
	const login = "-rf"
	hook, output := writeRecordingHook(t)
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Hooks.Account = hook }))

	// The usual mail sets the baseline.
	var log agenttest.MailLog
	logUsualMail(&log, login)
	agent.ProcessLog(&log)
	before := queryAccounts(t, agent, login)
	if len(before.Accounts) != 1 || before.Server != "postfix" {
		t.Fatalf("Accounts = %+v, want one account on postfix", before)
	}
	account := before.Accounts[0]
	if account.Mail == nil || account.Mail.Usual != usualMessagesPerDay {
		t.Fatalf("mail statistics = %+v, want %d usual recipients", account.Mail, usualMessagesPerDay)
	}
	if account.Cases != nil {
		t.Fatalf("incidents before the spam = %+v, want none", account.Cases)
	}

	// Spam causes a warning, an alert and a call of the hook.
	now := time.Now()
	sent := 0
	logSpam(&log, login, now, &sent)
	agent.ProcessLog(&log)

	warnings := map[string]string{}
	agent.Accounts.Status(new(control.Status), warnings)
	wantContains(t, "warning", warnings["accounts hacked"],
		"is sending mail: -rf (", "; run `mxshieldctl accounts` for", "in one hour, usually at most 5")
	if alerts := agent.Alerts.CompromisedAlerts(); len(alerts) != 1 || !strings.Contains(alerts[0].Text, login) {
		t.Errorf("alerts = %+v, want one about %s", alerts, login)
	}
	arguments := awaitHookCalls(t, agent, output, 1)
	if !strings.HasPrefix(arguments, login+"|") || strings.Count(arguments, "|") != 2 {
		t.Errorf("hook arguments = %q, want the login and a reason", arguments)
	}

	// After a restart, more spam extends the incident and does not call the hook again.
	if err := agent.State.SyncAll(); err != nil {
		t.Fatal(err)
	}
	earlier := agent.Logins.OpenCases(control.CaseHacked, time.Time{})
	restarted := agent.Restart(t)
	logSpam(&log, login, now, &sent)
	restarted.ProcessLog(&log)
	restarted.Accounts.Tick(now.Add(time.Minute))

	later := restarted.Logins.OpenCases(control.CaseHacked, time.Time{})
	if len(earlier) != 1 || len(later) != 1 {
		t.Fatalf("%d open incidents before the restart and %d after it, want 1 and 1", len(earlier), len(later))
	}
	if later[0].Text != earlier[0].Text {
		t.Errorf("text of the incident after a restart = %q, want %q", later[0].Text, earlier[0].Text)
	}
	if n := len(later[0].Queue); n < spamMessages {
		t.Errorf("the incident has %d queue IDs after a restart, want at least %d", n, spamMessages)
	}
	if n := restarted.Alerts.Notifier.States()[0].Waiting; n != 0 {
		t.Errorf("%d hook calls are queued after a restart, want 0", n)
	}

	// Forgetting the account deletes its records in memory and on disk.
	if _, err := agent.Server.ForgetAccount("root", login); err != nil {
		t.Fatalf("ForgetAccount: %v", err)
	}
	agent.Accounts.Tick(now)
	if got := queryAccounts(t, agent, login).Accounts; len(got) != 0 {
		t.Errorf("accounts after ForgetAccount = %+v, want none", got)
	}
	if got := agent.Restart(t).Accounts.Anomalies().MailStats(now, login); got != nil {
		t.Errorf("saved mail statistics after ForgetAccount = %+v, want none", got)
	}
}

// Hooks may compare the reason that unlock_hook receives, so it must stay as released.
func TestUnlockHookArguments(t *testing.T) {
	hook, output := writeRecordingHook(t)
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Hooks.Unlock = hook }))

	const byOwner, byIntruder = true, false
	agent.Accounts.CloseIncident(&control.AccountCase{Kind: control.CaseHacked, Login: "anna"}, byOwner, time.Now())
	agent.Accounts.CloseIncident(&control.AccountCase{Kind: control.CaseHacked, Login: "berta"}, byIntruder, time.Now())

	const want = "anna|nobody else has used it|berta|somebody else has used it, and cannot any more|"
	if got := awaitHookCalls(t, agent, output, 2); got != want {
		t.Errorf("hook arguments = %q, want %q", got, want)
	}
}

// incidentsAfterMailThroughProxy returns the incidents after a private address has sent 400 messages to a domain, of
// which a third bounced. The local domain is ours.example.
func incidentsAfterMailThroughProxy(t *testing.T, domain string) []control.AccountCase {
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
		log.Printf(now, "smtp[9]: %s: to=<u%d@%s>, relay=inner[10.0.0.3]:25, "+
			"delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, status=%s", id, i, domain, status)
	}

	agent.ProcessLog(&log)
	return agent.Logins.OpenCases(control.CaseHacked, time.Time{})
}

// A container network gives all clients one private address. Mail from it to the local domains is inbound.
func TestInboundMailThroughProxyIsNotOutgoing(t *testing.T) {
	t.Parallel()
	incidents := incidentsAfterMailThroughProxy(t, "ours.example")
	if len(incidents) != 0 {
		t.Errorf("incidents = %+v, want none", incidents)
	}
}

func TestMailFromPrivateAddressToOtherDomainIsFromLocalMachine(t *testing.T) {
	t.Parallel()
	incidents := incidentsAfterMailThroughProxy(t, "friends.example")
	if len(incidents) != 1 {
		t.Fatalf("incidents = %+v, want one", incidents)
	}
	if got := incidents[0].Of; got != control.OfMachine {
		t.Errorf("the sender is of type %q, want %q", got, control.OfMachine)
	}
}
