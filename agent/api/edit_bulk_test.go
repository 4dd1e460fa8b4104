package api_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// A block that is imported from another host applies to the same ports as on that host.
func TestBulkBlockPreservesPortScope(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)

	for _, tt := range []struct {
		prefix      string
		scope, want block.Scope
	}{
		{prefix: "198.18.0.1/32", scope: block.ScopeMX, want: block.ScopeMX},
		{prefix: "198.18.0.2/32", want: block.ScopeAll}, // the default for a manual block
	} {
		p := netip.MustParsePrefix(tt.prefix)
		order := control.Order{Kind: block.Block, Prefix: p, Scope: tt.scope, For: "forever"}

		if _, err := agent.Server.Orders("ann", []control.Order{order}); err != nil {
			t.Fatal(err)
		}

		if got := agent.Table.Decide(p, time.Now()).Scope; got != tt.want {
			t.Errorf("scope of the block of %s = %s, want %s", p, got, tt.want)
		}
	}
}

// The response to a bulk block must name the known senders that it affects. A feed exempts them, but a manual block
// does not.
func TestBulkBlockReportsAffectedKnownSenders(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	const sender = "198.18.0.7"
	agent.ScoreDeliveries(sender, 10, now)

	var list block.Prefixes
	var orders []control.Order
	for _, p := range []string{"198.18.0.0/24", "198.18.1.1/32"} {
		if err := list.Add(netip.MustParsePrefix(p)); err != nil {
			t.Fatal(err)
		}
		orders = append(orders, control.Order{Kind: block.Block, Prefix: netip.MustParsePrefix(p)})
	}
	wantKnown := []netip.Prefix{netip.MustParsePrefix(sender + "/32")}

	done, err := agent.Server.SetFeed("ann", control.FeedRequest{Name: "drop", For: time.Hour}, list)
	if err != nil {
		t.Fatalf("SetFeed: %v", err)
	}
	wantEqual(t, "SetFeed: number of known senders", done.Feed.Known, 1)
	wantEqual(t, "SetFeed: known senders", done.Known, wantKnown)
	wantPassed(t, "after SetFeed", agent, sender)
	feedFile := filepath.Join(filepath.Dir(agent.Config.StatePath), "feeds", "drop.list")
	if _, err := os.Stat(feedFile); err != nil {
		t.Error("the feed is not stored next to the state file:", err)
	}

	sum, err := agent.Server.Orders("ann", orders)
	if err != nil {
		t.Fatalf("Orders: %v", err)
	}
	wantEqual(t, "Orders: number of known senders", sum.KnownSenders, 1)
	wantEqual(t, "Orders: known senders", sum.Known, wantKnown)
	wantDropped(t, "after Orders", agent, sender)
}

// bulkCounts holds the numbers in the response to a bulk block, and the lengths of its lists.
type bulkCounts struct{ Done, Skipped, ListedAsSkipped, KnownSenders, ListedAsKnown int }

// blockInBulk blocks prefixes with one request, whose orders are copies of order.
func blockInBulk(t *testing.T, agent *agenttest.Agent, order control.Order, prefixes []string) bulkCounts {
	t.Helper()
	var orders []control.Order
	for _, p := range prefixes {
		order.Prefix = netip.MustParsePrefix(p)
		orders = append(orders, order)
	}

	sum, err := agent.Server.Orders("ann", orders)
	if err != nil {
		t.Fatalf("Orders: %v", err)
	}
	return bulkCounts{sum.Done, sum.Skipped, len(sum.SkippedKnown), sum.KnownSenders, len(sum.Known)}
}

// blockedAmong returns those prefixes that the agent blocks.
func blockedAmong(agent *agenttest.Agent, prefixes []string) (blocked []string) {
	for _, p := range prefixes {
		if agent.Table.Decide(netip.MustParsePrefix(p), time.Now()).Drop {
			blocked = append(blocked, p)
		}
	}
	return blocked
}

func TestBulkBlockCanSkipKnownSenders(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	for _, a := range []string{"198.18.0.7", "198.18.2.7", "2001:db8:1::25"} {
		agent.ScoreDeliveries(a, 1, now)
	}
	withSender := []string{"198.18.0.7/32", "198.18.2.0/24", "2001:db8:1::25/128"}
	withoutSender := []string{"198.18.0.8/32", "198.18.3.0/24", "2001:db8:2::25/128"}
	all := slices.Concat(withSender, withoutSender)

	got := blockInBulk(t, agent, control.Order{Kind: block.Block, SkipKnown: true}, all)
	wantEqual(t, "response with SkipKnown", got, bulkCounts{Done: 3, Skipped: 3, ListedAsSkipped: 3})
	wantEqual(t, "blocks with SkipKnown", blockedAmong(agent, all), withoutSender)

	got = blockInBulk(t, agent, control.Order{Kind: block.Block}, all)
	wantEqual(t, "response without SkipKnown", got, bulkCounts{Done: 6, KnownSenders: 3, ListedAsKnown: 3})
	wantEqual(t, "blocks without SkipKnown", blockedAmong(agent, all), all)

	if n := agent.Server.Status().Accepted; n != 3 {
		t.Errorf("status counts %d blocked sources with accepted mail, want the two clients and the network", n)
	}
}

// The error says that the change was applied, so that must be true for all its parts.
func TestCommandsApplyCompletelyIfTheyCannotBeSaved(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	agent.State.Close() // all writes fail

	// The agent saves 2,000 changes at a time, so the first write fails before the last changes are applied.
	var orders []control.Order
	for i := range 2500 {
		p := netip.PrefixFrom(agenttest.Attacker(i), 32)
		orders = append(orders, control.Order{Kind: block.Block, Prefix: p, For: "forever"})
	}
	sum, err := agent.Server.Orders("ann", orders)
	if err == nil {
		t.Error("Orders succeeded, want an error from the state file")
	}
	wantEqual(t, "number of applied blocks", sum.Done, len(orders))

	// An unblock that also allowlists consists of several steps.
	request := control.UnblockRequest{Prefixes: []string{"198.18.0.1", "198.18.0.2"}, Allow: "1d"}
	err = control.NewLocalClient(agent.Server).Post(t.Context(), "/v1/unblock", request, new(control.Done))
	wantContains(t, "error of the unblock", apiError(t, "unblock", err).Text, "was applied but")
	if !agent.Table.Allowed(netip.MustParsePrefix("198.18.0.2/32"), time.Now()) {
		t.Error("198.18.0.2 is not allowlisted after the unblock, want it to be")
	}
}
