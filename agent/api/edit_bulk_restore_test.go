package api_test

import (
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/api"
	"github.com/mxshield/mxshield/agent/api/offline"
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// automaticOrder returns an order that restores an automatic block from an hour ago.
func automaticOrder(client string, cause block.Cause) control.Order {
	madeAt := time.Now().Add(-time.Hour).Truncate(time.Second).UTC()
	return control.Order{
		Kind:     block.Block,
		Prefix:   netip.MustParsePrefix(client + "/32"),
		Imported: true,
		Cause:    cause,
		Since:    madeAt,
		Stamp:    block.StampAt(madeAt) + 3,
		Until:    madeAt.Add(24 * time.Hour),
		Hits:     25,
	}
}

func TestImportSkipsListingOfKnownClient(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	const known, unknown, list = "198.18.0.7", "198.18.0.8", 7
	agent.Table.SetRejectingLists([]uint16{list}, time.Now())
	agent.ScoreDeliveries(known, 10, time.Now())
	orders := []control.Order{automaticOrder(known, block.DNSBL), automaticOrder(unknown, block.DNSBL)}
	orders[0].List, orders[1].List = list, list

	sum, err := agent.Server.Orders("ann", orders)
	if err != nil {
		t.Fatal(err)
	}

	wantEqual(t, "conflicts", sum.Conflicts, 1)
	wantEqual(t, "known senders that are reported as blocked", sum.KnownSenders, 0)
	wantPassed(t, "after the import", agent, known)
	wantDropped(t, "after the import", agent, unknown)
}

func TestImportOfNames(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	name := func(rule string, until time.Time) control.Order {
		return control.Order{Kind: block.Allow, Name: rule, Until: until, Imported: true}
	}
	stored := func() map[string]time.Time {
		expiries := map[string]time.Time{}
		for _, s := range agent.Server.Status().Senders {
			if s.By != "" {
				expiries[s.Rule] = s.Until
			}
		}
		return expiries
	}
	forever, tomorrow := time.Time{}, time.Now().Add(24*time.Hour)

	malformed := []control.Order{name("domain:a.example", forever), name("domain:com", forever)}
	_, err := agent.Server.Orders("ann", malformed)
	if err == nil || len(stored()) > 0 {
		t.Errorf("a malformed name gives the error %v and the entries %v, want an error and no change", err, stored())
	}

	// In either order, the longer entry wins.
	sum, err := agent.Server.Orders("ann", []control.Order{
		name("domain:a.example", forever), name("domain:A.example", tomorrow),
		name("domain:b.example", tomorrow), name("domain:b.example", forever),
		name("domain:c.example", time.Now().Add(-time.Hour)),
	})
	if err != nil {
		t.Fatal(err)
	}
	wantEqual(t, "expired entries", sum.Ended, 1)
	wantEqual(t, "entries", stored(), map[string]time.Time{"domain:a.example": forever, "domain:b.example": forever})
}

func TestImportWithoutAgent(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	agent.Commit(t)
	dir := t.TempDir()
	copyStateFile(t, agent.Config.StatePath, filepath.Join(dir, offline.StateFile))
	stopped, err := offline.Open(dir, filepath.Join(dir, "no-pins"), "ann")
	if err != nil {
		t.Fatal(err)
	}
	defer stopped.Close()

	order := automaticOrder("198.18.0.7", block.AuthBrute)
	order.Summary = []byte{0, 0xff}
	name := control.Order{Kind: block.Allow, Name: "spf:example.org", Imported: true}
	sum, err := stopped.Orders("", []control.Order{name, order})
	if err != nil {
		t.Fatal(err)
	}
	wantEqual(t, "applied and rejected changes", []int{sum.Done, sum.Refused}, []int{1, 1})

	log := slog.New(slog.DiscardHandler)
	api.NewOfflineCommands(agent.Server.Editor, agent.Table, dir, agent.Warnings, log).ApplyPending()

	got := agent.Restart(t).Table.Decide(order.Prefix, time.Now()).By
	if got == nil {
		t.Fatal("the client is not blocked")
	}
	wantEqual(t, "cause, ports, stamp, hits and summary",
		[]any{got.Cause, got.Scope, got.Stamp, got.Hits, got.Grounds},
		[]any{order.Cause, block.ScopeAll, order.Stamp, order.Hits, block.Grounds(order.Summary)})
}

func TestStoppedAgentListsItsNames(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	since := time.Date(2020, 1, 2, 3, 4, 5, 0, time.UTC)
	_, err := agent.Server.Orders("ann", []control.Order{
		{Kind: block.Allow, Name: "domain:kept.example", Reason: "partner", Since: since, Imported: true},
		{Kind: block.Allow, Name: "domain:removed.example", Imported: true},
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Server.DisallowName("ann", "domain:removed.example"); err != nil {
		t.Fatal(err)
	}
	agent.Commit(t)

	dir := t.TempDir()
	copyStateFile(t, agent.Config.StatePath, filepath.Join(dir, offline.StateFile))
	stopped, err := offline.Open(dir, filepath.Join(dir, "no-pins"), "bob")
	if err != nil {
		t.Fatal(err)
	}
	defer stopped.Close()

	got, err := stopped.Names()
	if err != nil {
		t.Fatal(err)
	}
	want := []control.Sender{{
		Rule:   "domain:kept.example",
		Error:  "only a running agent resolves the entry",
		By:     "ann",
		Origin: agent.Table.Origin(),
		Reason: "partner",
		Since:  since,
	}}
	wantEqual(t, "names", got, want)
}

// An export must not restore the entries that `origin clear` has voided.
func TestStoppedAgentAppliesOriginClear(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	client := netip.MustParsePrefix("198.18.0.7/32")
	madeAt := time.Now().Add(-time.Hour)
	peer := block.New(block.Options{Origin: "peer", Epoch: block.NewEpoch(madeAt, 1)})
	allow, err := peer.Apply(block.Entry{Kind: block.Allow, Prefix: client}, madeAt)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Table.Merge(allow.Entry, time.Now()); err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Table.ClearOrigin("peer", time.Now()); err != nil {
		t.Fatal(err)
	}
	agent.Commit(t)

	dir := t.TempDir()
	copyStateFile(t, agent.Config.StatePath, filepath.Join(dir, offline.StateFile))
	stopped, err := offline.Open(dir, filepath.Join(dir, "no-pins"), "bob")
	if err != nil {
		t.Fatal(err)
	}
	defer stopped.Close()

	why, err := stopped.Why(client)
	if err != nil {
		t.Fatal(err)
	}
	wantEqual(t, "stored entries", len(why.Entries), 1)
	wantEqual(t, "rule", why.Decision.Rule, block.RuleNone)
}

func copyStateFile(t *testing.T, from, to string) {
	t.Helper()
	data, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(to, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
