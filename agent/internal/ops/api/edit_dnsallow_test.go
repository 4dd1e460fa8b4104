package api_test

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
)

// restartWithRules saves the state of agent, and returns a new agent that has loaded it and built its allowlist.
func restartWithRules(t testing.TB, agent *agenttest.Agent) *agenttest.Agent {
	t.Helper()
	agent.DNSAllowlist.Stop()
	agent.Commit(t)

	next := agent.Restart(t)
	next.AllowlistRules.Refresh(t.Context(), false)
	return next
}

// Allowlisting a hostname unblocks its address immediately. The rule survives a restart and applies until it expires or
// is removed. The list shows how often it prevented a block.
func TestAllowlistedHostAppliesUntilExpiryOrRemoval(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set("home.example.net.", "A", "198.18.0.1")
	agent.ProcessDictionaryAttack("198.18.0.1", 100)
	if !agent.Drops("198.18.0.1") {
		t.Fatal("the host is not blocked")
	}

	const month = 30 * 24 * time.Hour
	entry, err := agent.Server.AllowName(t.Context(), "root", "host:Home.example.net", month, false, "works from home")
	if err != nil {
		t.Fatalf("AllowName: %v", err)
	}
	want := control.Sender{Rule: "host:home.example.net", Ranges: 1, By: "root", Reason: "works from home"}
	got := control.Sender{Rule: entry.Rule, Ranges: entry.Ranges, By: entry.By, Reason: entry.Reason}
	wantEqual(t, "AllowName", got, want)
	if left := time.Until(entry.Until); left < month-24*time.Hour {
		t.Errorf("the entry expires in %v, want %v", left, month)
	}
	wantDropped(t, "after AllowName", agent, false, "198.18.0.1")

	// The entry and its use count survive a restart.
	agent.ProcessDictionaryAttack("198.18.0.1", 100)
	next := restartWithRules(t, agent)
	list := next.DNSAllowlist.List()
	if len(list) != 1 {
		t.Fatalf("entries after a restart = %+v, want one", list)
	}
	want = control.Sender{By: "root", Used: 1, Reason: entry.Reason, Until: entry.Until}
	got = control.Sender{By: list[0].By, Used: list[0].Used, Reason: list[0].Reason, Until: list[0].Until}
	wantEqual(t, "entry after a restart", got, want)
	next.ProcessDictionaryAttack("198.18.0.1", 100)
	wantDropped(t, "after a restart", next, false, "198.18.0.1")

	// The rule must stop applying once it expires or is removed.
	agent.DNSAllowlist.Sync(entry.Until)
	agent.AllowlistRules.Refresh(t.Context(), false)
	wantDropped(t, "after the expiry", agent, true, "198.18.0.1")

	if _, err := next.Server.DisallowName("root", "host:home.example.net"); err != nil {
		t.Fatalf("DisallowName: %v", err)
	}
	last := restartWithRules(t, next)
	wantEqual(t, "entries after the removal", last.DNSAllowlist.List(), nil)
	wantEqual(t, "registry size after the removal", last.AllowlistRegistry.Len(), 0)
}

// The new owner of an allowlisted domain adds attackers to its SPF record. A manual block stops one of them at once.
// After the rule is removed, all of them can be blocked.
func TestAbusedSPFRuleCanBeOverridden(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set("sold.test.", "TXT", `"v=spf1 ip4:198.18.0.0/24 ip4:0.0.0.0/0 ip4:10.0.0.0/8 +all"`)

	entry, err := agent.Server.AllowName(t.Context(), "root", "spf:sold.test", 0, true, "")
	if err != nil {
		t.Fatalf("AllowName: %v", err)
	}
	if entry.Ranges != 1 || len(entry.Notes) != 3 {
		t.Fatalf("AllowName = %+v, want one range and notes about three skipped terms", entry)
	}

	for i := range 30 {
		agent.ProcessDictionaryAttack(fmt.Sprintf("198.18.0.%d", i), 100)
	}
	if used := agent.DNSAllowlist.List()[0].Used; used < 30 {
		t.Errorf("use count = %d, want at least 30", used)
	}
	wantDropped(t, "after an attack", agent, false, "198.18.0.1")

	if _, err := agent.Server.Block("root", netip.MustParsePrefix("198.18.0.1/32"), time.Hour, false, ""); err != nil {
		t.Fatalf("Block: %v", err)
	}
	wantDropped(t, "after a manual block", agent, true, "198.18.0.1")

	if _, err := agent.Server.DisallowName("root", "spf:sold.test"); err != nil {
		t.Fatalf("DisallowName: %v", err)
	}
	agent.ProcessDictionaryAttack("198.18.0.2", 100)
	wantDropped(t, "after the removal", agent, true, "198.18.0.2")
}

func TestAllowDomainUnblocksItsServer(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mx.partner.test.")
	dns.Set("mx.partner.test.", "A", "198.18.0.1")
	agent.RunLookups(t)

	agent.ProcessDictionaryAttack("198.18.0.1", 100)
	agenttest.Eventually(t, "the server is blocked", func() bool { return agent.Drops("198.18.0.1") })

	if _, err := agent.Server.AllowName(t.Context(), "root", "domain:partner.test", 0, true, ""); err != nil {
		t.Fatal(err)
	}
	agenttest.Eventually(t, "the server is unblocked", func() bool { return !agent.Drops("198.18.0.1") })
}

// Each invalid request must return a specific error and change nothing.
func TestAllowNameRejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("spf:config.test"))
	dns.Set("nospf.test.", "TXT", `"hello"`)
	dns.Set("all.test.", "TXT", `"v=spf1 ip4:0.0.0.0/0 ip6:::/0 +all"`)
	dns.Set("silent.test.", "A", "198.18.0.7")
	dns.DropQueries("silent.test.")

	add := func(name string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := agent.Server.AllowName(ctx, "root", name, 0, true, "")
		return err
	}
	remove := func(name string) error {
		_, err := agent.Server.DisallowName("root", name)
		return err
	}

	for _, tt := range []struct {
		err      error
		status   int
		wantText string
	}{
		{add("host:none.test"), http.StatusBadRequest, "the host has no IP address"},
		{add("spf:nospf.test"), http.StatusBadRequest, "no SPF record"},
		{add("spf:all.test"), http.StatusBadRequest, "no IP address that can be allowlisted"},
		{add("spf:org"), http.StatusBadRequest, "top-level"},
		{add("host:"), http.StatusBadRequest, "invalid DNS name"},
		{remove("spf:other.test"), http.StatusNotFound, "is not on the allowlist"},
		{remove("spf:config.test"), http.StatusConflict, "in the config"},
	} {
		what := fmt.Sprintf("request that should fail with %q", tt.wantText)
		got := apiError(t, what, tt.err)
		wantEqual(t, what+": status", got.Status, tt.status)
		wantContains(t, "error", got.Text, tt.wantText)
		if got.Hint == "" {
			t.Errorf("%s: no hint, want one", what)
		}
	}
	wantEqual(t, "registry size after rejected requests", agent.AllowlistRegistry.Len(), 0)

	if err := add("host:silent.test"); err != nil {
		t.Errorf("adding a name whose lookup times out = %v, want no error", err)
	}

	// With that entry, the last of these exceeds the limit.
	for i := range allowlist.MaxManualDNSEntries {
		err := add(fmt.Sprintf("domain:d%d.test", i))
		if wantErr := i == allowlist.MaxManualDNSEntries-1; (err != nil) != wantErr {
			t.Fatalf("adding name %d = %v, want error: %t", i, err, wantErr)
		}
	}
}

// The list must show which user allowlisted a prefix, and how often the rule prevented a block.
func TestAllowlistedPrefixRecordsUsageCount(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	p := netip.MustParsePrefix("198.18.1.0/24")
	if _, err := agent.Server.Allow("anna (uid 1000)", p, 0, true, "office"); err != nil {
		t.Fatal(err)
	}

	for i := range 3 {
		for range 2 { // each source is counted at most once per hour
			agent.ProcessDictionaryAttack(fmt.Sprintf("198.18.1.%d", i), 100)
		}
	}
	agent.AllowlistRegistry.Save(time.Now(), true)

	entries := agent.Server.List(block.Query{Kinds: []block.Kind{block.Allow}}).Entries
	if len(entries) != 1 {
		t.Fatalf("List = %+v, want one entry", entries)
	}
	wantEqual(t, "author", entries[0].By, "anna (uid 1000)")
	wantEqual(t, "use count", entries[0].Used, 3)
	if entries[0].LastUsed.IsZero() {
		t.Error("LastUsed is zero, want the time of the last use")
	}

	// Uses of a rule from the config file are counted too.
	agent.AllowlistRules.Configure([]config.Allow{{Prefix: netip.MustParsePrefix("198.18.2.0/24"), Line: 3}})
	agent.AllowlistRules.Refresh(t.Context(), false)
	agent.ProcessDictionaryAttack("198.18.2.7", 100)
	uses := agent.AllowlistRegistry.UsageCounts(agent.Table.Never())
	wantEqual(t, "uses of the config's rules", uses, map[string]uint64{"198.18.2.0/24": 1})

	// A record is kept for as long as its rule exists.
	agent.AllowlistRegistry.Prune(agent.DNSAllowlist, time.Now())
	wantEqual(t, "registry size after Prune", agent.AllowlistRegistry.Len(), 2)
	if _, err := agent.Server.Disallow("root", p); err != nil {
		t.Fatalf("Disallow: %v", err)
	}
	wantEqual(t, "registry size after Disallow", agent.AllowlistRegistry.Len(), 1)
}
