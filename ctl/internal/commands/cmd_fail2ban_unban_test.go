package commands

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// An unban stores a new manual block, which would override the allowlist entry for as long as it lasted.
func TestUnbanDoesNotBlockAllowlistedClient(t *testing.T) {
	client := netip.MustParsePrefix("198.18.9.1/32")
	host := newTransferHost(t)
	mustRunCtl(t, "--socket", host.socket, "fail2ban", "ban", "198.18.9.1", "--jail", "exim", "--for=-1")
	mustRunCtl(t, "--socket", host.socket, "allow", "add", "198.18.9.1", "--for", "1h")
	mustRunCtl(t, "--socket", host.socket, "fail2ban", "unban", "198.18.9.1", "--jail", "exim")

	// The table rounds the start of an entry down, and its end up.
	for _, e := range host.Table.CoveringEntries(client) {
		if e.Kind == block.Block && (e.Until.IsZero() || e.Until.Sub(e.Since) > time.Second) {
			t.Errorf("the ban lasts from %v to %v, want it to end within that second", e.Since, e.Until)
		}
	}
	if host.Table.Decide(client, time.Now()).Drop {
		t.Error("the client is blocked after the unban")
	}
}

// whyCountingAgent is an agent that counts the requests for explanations.
type whyCountingAgent struct {
	control.Agent
	count atomic.Int32
}

func (a *whyCountingAgent) Why(p netip.Prefix) (control.Why, error) {
	a.count.Add(1)
	return a.Agent.Why(p)
}

// The table keeps expired manual blocks, so it has an entry for each client that a jail has ever banned.
func TestUnbanOfJailSendsNoRequestForExpiredBan(t *testing.T) {
	host := newTransferHost(t)
	bannedAt := time.Now().Add(-time.Hour)
	ban := block.Entry{
		Prefix: netip.MustParsePrefix("198.18.9.1/32"),
		Kind:   block.Block,
		Until:  bannedAt.Add(10 * time.Minute),
		Reason: "fail2ban exim",
	}
	if _, err := host.Server.ApplyEntry("root", ban, bannedAt); err != nil {
		t.Fatal(err)
	}

	agent := &whyCountingAgent{Agent: host.Server}
	got := mustRunCtl(t, "--socket", serveAgent(t, agent), "fail2ban", "unban", "--jail", "exim")
	if want := "0 bans removed\n"; got != want {
		t.Errorf("unban printed %q, want %q", got, want)
	}
	if n := agent.count.Load(); n != 0 {
		t.Errorf("unban requested %d explanations, want none", n)
	}
}
