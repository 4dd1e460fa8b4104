package api_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// A block that is imported from another host applies to the same ports as on that host.
func TestBulkBlockPreservesPortScope(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)

	for prefix, want := range map[string]block.Scope{"198.18.0.1/32": block.ScopeMX, "198.18.0.2/32": block.ScopeAll} {
		p := netip.MustParsePrefix(prefix)
		order := control.Order{Kind: block.Block, Prefix: p, For: "forever"}
		if want != block.Manual.Scope() {
			order.Scope = want
		}

		if _, err := agent.Server.Orders("ann", []control.Order{order}); err != nil {
			t.Fatal(err)
		}

		if got := agent.Table.Decide(p, time.Now()).Scope; got != want {
			t.Errorf("scope of the block of %s = %s, want %s", prefix, got, want)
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
	wantDropped(t, "after SetFeed", agent, false, sender)
	if _, err := os.Stat(filepath.Join(filepath.Dir(agent.Config.StatePath), "feeds", "drop.list")); err != nil {
		t.Error("the feed is not stored next to the state file:", err)
	}

	sum, err := agent.Server.Orders("ann", orders)
	if err != nil {
		t.Fatalf("Orders: %v", err)
	}
	wantEqual(t, "Orders: number of known senders", sum.KnownSenders, 1)
	wantEqual(t, "Orders: known senders", sum.Known, wantKnown)
	wantDropped(t, "after Orders", agent, true, sender)
}

func TestBulkBlockCanSkipKnownSenders(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	for _, a := range []string{"198.18.0.7", "198.18.2.7", "2001:db8:1::25"} {
		agent.ScoreDeliveries(a, 1, now)
	}
	known := map[string]bool{
		"198.18.0.7/32": true, "198.18.0.8/32": false, "198.18.2.0/24": true, "198.18.3.0/24": false,
		"2001:db8:1::25/128": true, "2001:db8:2::25/128": false,
	}

	for _, skip := range []bool{true, false} {
		var orders []control.Order
		for p := range known {
			orders = append(orders, control.Order{Kind: block.Block, Prefix: netip.MustParsePrefix(p), SkipKnown: skip})
		}

		sum, err := agent.Server.Orders("ann", orders)
		if err != nil {
			t.Fatalf("Orders with SkipKnown = %t: %v", skip, err)
		}

		got := [...]int{sum.Done, sum.Skipped, len(sum.SkippedKnown), sum.KnownSenders, len(sum.Known)}
		want := [...]int{6, 0, 0, 3, 3}
		if skip {
			want = [...]int{3, 3, 3, 0, 0}
		}
		if got != want {
			t.Errorf("SkipKnown = %t: done, skipped, listed as skipped, known, listed as known = %v, want %v",
				skip, got, want)
		}

		for p, isKnown := range known {
			got := agent.Table.Decide(netip.MustParsePrefix(p), time.Now()).Drop
			if want := !skip || !isKnown; got != want {
				t.Errorf("SkipKnown = %t: %s is blocked = %t, want %t", skip, p, got, want)
			}
		}
	}

	if n := agent.Server.Status().Accepted; n != 3 {
		t.Errorf("status counts %d blocked sources with accepted mail, want the two clients and the network", n)
	}
}

// The error says that the change was applied, so that must be true for all its parts.
func TestCommandsApplyCompletelyIfTheyCannotBeSaved(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	agent.State.Close() // all writes fail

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
