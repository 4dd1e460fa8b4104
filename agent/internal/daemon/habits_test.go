package daemon

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
)

// sends writes that somebody who has logged in sent a message to one recipient elsewhere.
func (l *mailLog) sends(at time.Time, login, source, to string, arrives bool) {
	l.logsIn(at, login, source)
	id, status := fmt.Sprintf("4ZkR%dz", l.n), "dsn=2.0.0, status=sent (250 2.0.0 ok)"
	if !arrives {
		status = "dsn=5.1.1, status=bounced (host mail.example.net[192.0.2.25] said: 550 5.1.1 User unknown (in reply to RCPT TO command))"
	}
	l.say(at, "qmgr[8]: %s: from=<%s>, size=2000, nrcpt=1 (queue active)", id, login)
	l.say(at, "smtp[9]: %s: to=<%s>, relay=mail.example.net[192.0.2.25]:25, delay=0.1, delays=0/0/0/0.1, %s", id, to, status)
}

// TestHackedAccount: somebody sends spam with an account whose owner has written to a few friends for two weeks. People hear of it, the hook
// gets the login as it is and once, also over a restart, and `accounts forget` deletes all of it. The login looks like an option.
func TestHackedAccount(t *testing.T) {
	const login = "-rf"
	told := filepath.Join(t.TempDir(), "told")
	hook := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(hook, []byte("#!/bin/sh\nprintf '%s|' \"$@\" >>"+told+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	d := openTrapped(t, t.TempDir())
	d.Config.AccountHook = hook
	d.OpenMessenger(nil, nil)
	now := time.Now()
	var log mailLog
	for day := 14; day > 0; day-- {
		for i := range 5 {
			log.sends(now.AddDate(0, 0, -day), login, "203.0.113.7", fmt.Sprintf("friend%d@example.net", i), true)
		}
	}
	d.takeLog(&log)
	desk := api.New(d.Office, nil, nil)
	if a, err := desk.Accounts(login); err != nil || len(a.Accounts) != 1 || a.Accounts[0].Mail == nil || a.Accounts[0].Mail.Usual != 5 || a.Accounts[0].Cases != nil || a.Server != "postfix" {
		t.Fatalf("before: %+v, %v", a, err)
	}
	spam := func(d *agent) {
		for i := range 50 {
			log.sends(now, login, fmt.Sprintf("198.51.%d.9", 100+i%7), fmt.Sprintf("r%d@example.net", log.n), i%5 > 1)
		}
		d.takeLog(&log)
	}
	spam(d)
	warnings := map[string]string{}
	d.HabitStatus(nil, warnings)
	if text := warnings["accounts hacked"]; !strings.Contains(text, "send mail as -rf (") || !strings.Contains(text, "in an hour, usually up to 5") {
		t.Errorf("%q", warnings)
	}
	if list := d.Messenger.Hacked(); len(list) != 1 || !strings.Contains(list[0].Text, "-rf") {
		t.Errorf("%+v", list)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { d.Messenger.Notifier.Run(ctx); close(done) }()
	eventually(t, "the hook is called", func() bool { return d.Messenger.Notifier.States()[0].Sent == 1 })
	cancel()
	<-done
	if b, err := os.ReadFile(told); err != nil || !strings.HasPrefix(string(b), "-rf|") || strings.Count(string(b), "|") != 2 {
		t.Errorf("%q, %v", b, err)
	}

	if err := d.Keeper.SyncAll(); err != nil {
		t.Fatal(err)
	}
	was := d.Accounts.Cases(control.CaseHacked, time.Time{})
	again := d.onDisk(t)
	again.Config.AccountHook = hook
	again.OpenMessenger(nil, nil)
	spam(again)
	again.TickHabits(now.Add(time.Minute))
	c := again.Accounts.Cases(control.CaseHacked, time.Time{})
	if len(c) != 1 || len(was) != 1 || c[0].Text != was[0].Text || len(c[0].Queue) < 50 || again.Messenger.Notifier.States()[0].Waiting != 0 {
		t.Errorf("after a restart: %+v, %+v", c, again.Messenger.Notifier.States())
	}

	if _, err := desk.ForgetAccount("root", login); err != nil {
		t.Fatal(err)
	}
	d.TickHabits(now)
	if a, err := desk.Accounts(login); err != nil || len(a.Accounts) != 0 || d.onDisk(t).Habits.About(now, login) != nil {
		t.Errorf("forgotten: %+v, %v", a, err)
	}
}

// TestProgramName: Postfix logs the number of a program's user. People and the manual name him.
func TestProgramName(t *testing.T) {
	var u dispatch.LocalUsers
	for logged, want := range map[string]string{"0": "root", "4294967290": "4294967290", "www-data": "www-data"} {
		if got := string(u.Name([]byte(logged))); got != want {
			t.Errorf("%s: %s, want %s", logged, got, want)
		}
	}
}

// TestProxy: a container network gives all clients one private address. What comes in from there for our own people is no mail of a machine of
// ours, and what it brings for others is.
func TestProxy(t *testing.T) {
	for domain, alarms := range map[string]int{"ours.example": 0, "friends.example": 1} {
		d := openTrapped(t, t.TempDir())
		d.Config.OwnDomains = []string{"ours.example"}
		d.NewParser()
		now := time.Now()
		var log mailLog
		for i := range 400 {
			id, status := fmt.Sprintf("4ZkR%dz", i), "sent (250 ok)"
			if i%3 == 0 {
				status = "bounced (host inner[10.0.0.3] said: 550 5.1.1 User unknown (in reply to RCPT TO command))"
			}
			log.say(now, "smtpd[7]: %s: client=unknown[172.19.0.1]", id)
			log.say(now, "qmgr[8]: %s: from=<a@firm%d.example>, size=2000, nrcpt=1 (queue active)", id, i)
			log.say(now, "smtp[9]: %s: to=<u%d@%s>, relay=inner[10.0.0.3]:25, delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, status=%s", id, i, domain, status)
		}
		d.takeLog(&log)
		if c := d.Accounts.Cases(control.CaseHacked, time.Time{}); len(c) != alarms || alarms == 1 && c[0].Of != control.OfMachine {
			t.Errorf("%s: %+v", domain, c)
		}
	}
}
