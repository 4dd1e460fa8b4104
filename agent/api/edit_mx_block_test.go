package api_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/api/offline"
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestQueuedBlockAndExistingBlockWithOtherPorts(t *testing.T) {
	t.Parallel()
	p := netip.MustParsePrefix("198.18.0.1/32")
	const ban = control.BanReasonPrefix + "dovecot"

	for _, tt := range []struct {
		name             string
		existing, queued block.Scope
		queuedAfter      time.Duration // relative to the existing block
		reason           string
		want             block.Scope
	}{
		{"port 25 after all ports", block.ScopeAll, block.ScopeMX, time.Minute, "", block.ScopeAll},
		{"port 25 before all ports", block.ScopeAll, block.ScopeMX, -time.Minute, "", block.ScopeAll},
		{"all ports after port 25", block.ScopeMX, block.ScopeAll, time.Minute, "", block.ScopeAll},
		{"all ports before port 25", block.ScopeMX, block.ScopeAll, -time.Minute, "", block.ScopeAll},
		{"ban after port 25", block.ScopeMX, block.ScopeAll, time.Minute, ban, block.ScopeMX},
	} {
		t.Run(tt.name, func(t *testing.T) {
			agent := agenttest.New(t)
			blockedAt := time.Now().Add(-10 * time.Minute)
			existing := block.Entry{Prefix: p, Kind: block.Block, Scope: tt.existing}
			if _, err := agent.Server.ApplyEntry("root", existing, blockedAt); err != nil {
				t.Fatal(err)
			}

			order := offline.Order{
				Time:     blockedAt.Add(tt.queuedAfter),
				Who:      "ann",
				Do:       offline.Block,
				Prefixes: []netip.Prefix{p},
				Scope:    tt.queued,
				Reason:   tt.reason,
			}
			if err := agent.OfflineCommands.Apply(order); err != nil {
				t.Fatal(err)
			}

			if got := agent.Table.Decide(p, time.Now()).Scope; got != tt.want {
				t.Errorf("the closed ports are %s, want %s", got, tt.want)
			}
		})
	}
}

func TestWhyNamesOutrankedMXBlock(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	client := netip.MustParsePrefix("198.18.0.1/32")
	network := netip.MustParsePrefix("198.18.0.0/24")
	const forever = true
	if _, err := agent.Server.BlockMX("root", client, 0, forever, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Server.Block("root", network, time.Hour, temporary, ""); err != nil {
		t.Fatal(err)
	}

	why, err := agent.Server.Why(client)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"as part of 198.18.0.0/24 on ports 25, 465 and 587 until",
		"; a manual block of 198.18.0.1 also closes the MX ports indefinitely",
	} {
		if !strings.Contains(why.Words, want) {
			t.Errorf("why says %q, want it to contain %q", why.Words, want)
		}
	}
}
