package integration_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// startNode starts the tasks of an agent that replicate locks and run hooks. It returns the agent's gossip address.
func startNode(t *testing.T, name string, peers []string, edit func(*config.Config)) (*agenttest.Agent, string) {
	t.Helper()
	agent := agenttest.New(t, agenttest.Config(edit), func(o *wiring.Options) {
		o.Node = name
		o.Config.Cluster = &config.Cluster{Name: name, Bind: "127.0.0.1:0", Peers: peers}
	})
	gossip := func(ctx context.Context) {
		if err := agent.Cluster.RunMembership(ctx, agent.RespondToPeer); err != nil {
			t.Errorf("%s: RunMembership: %v", name, err)
		}
	}
	agenttest.Go(t, gossip, agent.AccountSync.Run, agent.Alerts.Notifier.Run)

	var address string
	agenttest.Eventually(t, name+" has joined the cluster", func() bool {
		conn, err := agent.Cluster.Gossip()
		if err != nil {
			return false
		}
		address = conn.Addr().String()
		return len(conn.Peers()) == len(peers)
	})
	return agent, address
}

// logTheft logs two weeks of an account's usual mail, and then spam from seven networks.
func logTheft(log *agenttest.MailLog, login string) {
	const isDelivered = true
	for day := 14; day > 0; day-- {
		at := time.Now().AddDate(0, 0, -day)
		for i := range 5 {
			log.Submit(at, login, "203.0.113.7", fmt.Sprintf("friend%d@example.net", i), isDelivered)
		}
	}
	for i := range 50 {
		log.Submit(time.Now(), login, fmt.Sprintf("198.18.%d.9", 100+i%7), fmt.Sprintf("r%d@example.net", i), i%5 > 1)
	}
}

// The nodes share a user database, so the one that detects the theft has no hook.
func TestAlertOfNodeWithoutHooksNamesPeersThatHaveLocked(t *testing.T) {
	hook := filepath.Join(t.TempDir(), "lock")
	if err := os.WriteFile(hook, []byte("#!/bin/sh\necho locked\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	alerts := make(chan string, 10)
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		var m struct{ Event, Text string }
		if json.NewDecoder(req.Body).Decode(&m) == nil && m.Event == "hacked" {
			alerts <- m.Text
		}
	}))
	defer webhook.Close()

	withHook := func(c *config.Config) { c.Hooks.Account = hook }
	withWebhook := func(c *config.Config) { c.Notify.Webhook = webhook.URL }
	_, second := startNode(t, "mx2", nil, withHook)
	_, third := startNode(t, "mx3", []string{second}, withHook)
	mx1, _ := startNode(t, "mx1", []string{second, third}, withWebhook)

	var log agenttest.MailLog
	logTheft(&log, "anna@example.org")
	mx1.ProcessLog(&log)
	agenttest.Eventually(t, "mx1 has sent an alert", func() bool {
		mx1.Alerts.Collect(mx1.AlertSources(), time.Now())
		return len(alerts) > 0
	})

	alert := <-alerts
	if want := "It is locked on mx2, mx3."; !strings.Contains(alert, want) {
		t.Errorf("alert = %q, want it to contain %q", alert, want)
	}
	if strings.Contains(alert, "keep sending") {
		t.Errorf("alert = %q, want no claim that the account can keep sending", alert)
	}
}
