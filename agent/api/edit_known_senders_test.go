package api_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// A user has no mail credit, and must be skipped all the same. The dry run and the warning name the same clients.
func TestBulkBlockCanSkipUsers(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	for _, a := range []string{"198.18.0.7", "198.18.2.7", "2001:db8:1::25", "2001:db8:3:7::25"} {
		agent.ProcessSMTPD("4B0000001: client=unknown[" + a + "], sasl_method=PLAIN, sasl_username=ann@example.org")
	}
	withUser := []string{"198.18.0.7/32", "198.18.2.0/24", "2001:db8:1::26/128", "2001:db8:3::/48"}
	withoutUser := []string{"198.18.0.8/32", "198.18.3.0/24", "2001:db8:2::25/128", "2001:db8:4::/48"}
	all := slices.Concat(withUser, withoutUser)

	var list block.Prefixes
	var orders []control.Order
	for _, text := range all {
		p := netip.MustParsePrefix(text)
		if err := list.Add(p); err != nil {
			t.Fatal(err)
		}
		orders = append(orders, control.Order{Kind: block.Block, Prefix: p})
	}
	dryRun, err := agent.Server.SetFeed("ann", control.FeedRequest{Name: "x", DryRun: true}, list)
	if err != nil {
		t.Fatalf("SetFeed: %v", err)
	}
	wantEqual(t, "known clients in a dry run", dryRun.Feed.Known, len(withUser))

	blockInBulk(t, agent, control.Order{Kind: block.Block, SkipKnown: true}, all)
	wantEqual(t, "blocks with SkipKnown", blockedAmong(agent, all), withoutUser)

	sum, err := agent.Server.Orders("ann", orders)
	if err != nil {
		t.Fatalf("Orders: %v", err)
	}
	wantEqual(t, "clients in the warning", sum.Known, dryRun.Known)
}

func TestSkipKnownFailsUntilPastLogsAreRead(t *testing.T) {
	t.Parallel()
	agent := agenttest.OpenBeforeBackfill(t, nil)
	orders := []control.Order{
		{Kind: block.Allow, Prefix: netip.MustParsePrefix("198.18.0.1/32")},
		{Kind: block.Block, Prefix: netip.MustParsePrefix("198.18.0.2/32"), SkipKnown: true},
	}

	_, err := agent.Server.Orders("ann", slices.Clone(orders))
	if err == nil || hint.Of(err) == "" {
		t.Fatalf("Orders before the logs are read: %v, want an error with a hint", err)
	}
	for _, order := range orders {
		if entries := agent.Table.CoveringEntries(order.Prefix); len(entries) > 0 {
			t.Errorf("the failed request has stored %v", entries)
		}
	}

	// Other requests do not wait.
	blockInBulk(t, agent, control.Order{Kind: block.Block}, []string{"198.18.0.3/32"})

	agent.Pipeline.MarkPastLogsRead()
	if _, err := agent.Server.Orders("ann", orders); err != nil {
		t.Fatalf("Orders after the logs are read: %v", err)
	}
	wantEqual(t, "block after the logs are read", agent.Table.Decide(orders[1].Prefix, time.Now()).Drop, true)
}

// An import of an overridden block sends its allowlist entry after it.
func TestKnownClientIsNotReportedIfItStaysAllowlisted(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	allowlisted, blocked := netip.MustParsePrefix("198.18.0.7/32"), netip.MustParsePrefix("198.18.0.8/32")
	for _, p := range []netip.Prefix{allowlisted, blocked} {
		agent.ProcessSMTPD("4B0000001: client=unknown[" + p.Addr().String() + "], sasl_method=PLAIN, sasl_username=ann")
	}

	sum, err := agent.Server.Orders("ann", []control.Order{
		{Kind: block.Block, Prefix: blocked},
		{Kind: block.Block, Prefix: allowlisted},
		{Kind: block.Allow, Prefix: allowlisted},
	})
	if err != nil {
		t.Fatalf("Orders: %v", err)
	}
	wantEqual(t, "clients in the warning", sum.Known, []netip.Prefix{blocked})
}
