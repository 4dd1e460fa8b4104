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

// countingAgent is an agent that counts the requests for explanations and for changes of blocks.
type countingAgent struct {
	control.Agent
	count atomic.Int32
}

func (a *countingAgent) Why(p netip.Prefix) (control.Why, error) {
	a.count.Add(1)
	return a.Agent.Why(p)
}

func (a *countingAgent) Block(
	who string, p netip.Prefix, d time.Duration, forever bool, reason string,
) (block.Result, error) {
	a.count.Add(1)
	return a.Agent.Block(who, p, d, forever, reason)
}

func (a *countingAgent) Orders(who string, orders []control.Order) (control.OrderSummary, error) {
	a.count.Add(1)
	return a.Agent.Orders(who, orders)
}

func TestUnbanOfJailTakesOneRequest(t *testing.T) {
	const (
		banned, allowlisted, unblocked, inConfig = "198.18.9.1", "198.18.9.2", "198.18.9.3", "198.18.9.4"
		ofOtherJail, ofPeer, expired             = "198.18.9.5", "198.18.9.6", "198.18.9.7"
	)
	host := newTransferHost(t)
	for _, client := range []string{banned, allowlisted, unblocked, inConfig} {
		host.mustRun(t, "fail2ban ban --jail exim --for=-1 "+client)
	}
	host.mustRun(t, "allow add --for 1h "+allowlisted, "unblock "+unblocked,
		"fail2ban ban --jail dovecot --for=-1 "+ofOtherJail)

	now := time.Now()
	configRule := block.Never{Prefix: netip.MustParsePrefix(inConfig + "/32"), Config: true}
	if err := host.Table.SetNever([]block.Never{configRule}, now); err != nil {
		t.Fatal(err)
	}
	peerBan := operatorEntry("mx2", block.Block, ofPeer+"/32", "fail2ban exim", now)
	peerBan.Scope = block.ScopeAll
	if _, err := host.Table.Merge(peerBan, now); err != nil {
		t.Fatal(err)
	}

	// The table keeps expired manual blocks, so it has an entry for each client that a jail has ever banned.
	oldBan := block.Entry{
		Prefix: netip.MustParsePrefix(expired + "/32"),
		Kind:   block.Block,
		Until:  now.Add(-time.Minute),
		Reason: "fail2ban exim",
	}
	if _, err := host.Server.ApplyEntry("root", oldBan, now.Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}

	agent := &countingAgent{Agent: host.Server}
	got := mustRunCtl(t, "--socket", serveAgent(t, agent), "fail2ban", "unban", "--jail", "exim")

	if want := "2 bans removed\n"; got != want {
		t.Errorf("unban printed %q, want %q", got, want)
	}
	if n := agent.count.Load(); n != 1 {
		t.Errorf("unban sent %d requests for explanations and changes, want 1", n)
	}
	for client, want := range map[string]bool{banned: false, allowlisted: false, ofOtherJail: true, ofPeer: true} {
		for _, d := range []time.Duration{0, 2 * time.Hour} {
			if got := host.isBlockedAfter(client, d); got != want {
				t.Errorf("%s is blocked after %v: %t, want %t", client, d, got, want)
			}
		}
	}
}
