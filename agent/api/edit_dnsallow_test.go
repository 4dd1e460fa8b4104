package api_test

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// attackSize is a number of unknown recipients that is far more than is needed for a block.
const attackSize = 100

// withoutPostconf is the argument with which a refresh of the allowlist does not ask Postfix for its networks.
const withoutPostconf = false

// restartWithRules saves the state of agent, and returns a new agent that has loaded it and built its allowlist.
func restartWithRules(t testing.TB, agent *agenttest.Agent) *agenttest.Agent {
	t.Helper()
	agent.DNSAllowlist.Stop()
	agent.Commit(t)

	next := agent.Restart(t)
	next.AllowlistRules.Refresh(t.Context(), withoutPostconf)
	return next
}

// Allowlisting a hostname unblocks its address immediately. The rule survives a restart and applies until it expires or
// is removed. The list shows how often it prevented a block.
func TestAllowlistedHostAppliesUntilExpiryOrRemoval(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set("home.example.net.", "A", "198.18.0.1")
	agent.ProcessDictionaryAttack("198.18.0.1", attackSize)
	if !agent.Drops("198.18.0.1") {
		t.Fatal("the host is not blocked")
	}

	const month = 30 * 24 * time.Hour
	entry, err := agent.Server.AllowName(t.Context(), "root", "host:Home.example.net", month, temporary,
		"works from home")
	if err != nil {
		t.Fatalf("AllowName: %v", err)
	}
	want := control.Sender{Rule: "host:home.example.net", Ranges: 1, By: "root", Reason: "works from home"}
	got := control.Sender{Rule: entry.Rule, Ranges: entry.Ranges, By: entry.By, Reason: entry.Reason}
	wantEqual(t, "AllowName", got, want)
	if left := time.Until(entry.Until); left < month-24*time.Hour {
		t.Errorf("the entry expires in %v, want %v", left, month)
	}
	wantPassed(t, "after AllowName", agent, "198.18.0.1")

	// The entry and its use count survive a restart.
	agent.ProcessDictionaryAttack("198.18.0.1", attackSize)
	next := restartWithRules(t, agent)
	list := next.DNSAllowlist.List()
	if len(list) != 1 {
		t.Fatalf("entries after a restart = %+v, want one", list)
	}
	want = control.Sender{By: "root", Used: 1, Reason: entry.Reason, Until: entry.Until}
	got = control.Sender{By: list[0].By, Used: list[0].Used, Reason: list[0].Reason, Until: list[0].Until}
	wantEqual(t, "entry after a restart", got, want)
	next.ProcessDictionaryAttack("198.18.0.1", attackSize)
	wantPassed(t, "after a restart", next, "198.18.0.1")

	// The rule stops applying once it expires.
	agent.DNSAllowlist.Sync(entry.Until)
	agent.AllowlistRules.Refresh(t.Context(), withoutPostconf)
	wantDropped(t, "after the expiry", agent, "198.18.0.1")

	// Its removal leaves nothing behind.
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

	entry, err := agent.Server.AllowName(t.Context(), "root", "spf:sold.test", 0, permanent, "")
	if err != nil {
		t.Fatalf("AllowName: %v", err)
	}
	wantEqual(t, "number of ranges", entry.Ranges, 1)
	if len(entry.Notes) != 3 {
		t.Fatalf("AllowName returned the notes %q, want one each about 0.0.0.0/0, 10.0.0.0/8 and +all", entry.Notes)
	}

	const attackers = 30
	for i := range attackers {
		agent.ProcessDictionaryAttack(fmt.Sprintf("198.18.0.%d", i), attackSize)
	}
	if used := agent.DNSAllowlist.List()[0].Used; used < attackers {
		t.Errorf("use count = %d, want at least %d", used, attackers)
	}
	wantPassed(t, "after an attack", agent, "198.18.0.1")

	attacker := netip.MustParsePrefix("198.18.0.1/32")
	if _, err := agent.Server.Block("root", attacker, time.Hour, temporary, ""); err != nil {
		t.Fatalf("Block: %v", err)
	}
	wantDropped(t, "after a manual block", agent, "198.18.0.1")

	if _, err := agent.Server.DisallowName("root", "spf:sold.test"); err != nil {
		t.Fatalf("DisallowName: %v", err)
	}
	agent.ProcessDictionaryAttack("198.18.0.2", attackSize)
	wantDropped(t, "after the removal", agent, "198.18.0.2")
}

func TestAllowDomainUnblocksItsServer(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mx.partner.test.")
	dns.Set("mx.partner.test.", "A", "198.18.0.1")
	agent.RunLookups(t)

	agent.ProcessDictionaryAttack("198.18.0.1", attackSize)
	agenttest.Eventually(t, "the server is blocked", func() bool { return agent.Drops("198.18.0.1") })

	if _, err := agent.Server.AllowName(t.Context(), "root", "domain:partner.test", 0, permanent, ""); err != nil {
		t.Fatal(err)
	}
	agenttest.Eventually(t, "the server is unblocked", func() bool { return !agent.Drops("198.18.0.1") })
}

// allowName adds a permanent DNS-based allowlist entry. It waits only briefly for the DNS.
func allowName(t *testing.T, agent *agenttest.Agent, name string) error {
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := agent.Server.AllowName(ctx, "root", name, 0, permanent, "")
	return err
}

// wantAPIError checks that err is an error of the control API with a hint, the given status and the given text.
func wantAPIError(t *testing.T, what string, err error, status int, text string) {
	t.Helper()
	got := apiError(t, what, err)
	wantEqual(t, what+": status", got.Status, status)
	wantContains(t, what+": error", got.Text, text)
	if got.Hint == "" {
		t.Errorf("%s: no hint, want one", what)
	}
}

// Each invalid request must return a specific error and change nothing.
func TestAllowNameRejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("spf:config.test"))
	dns.Set("nospf.test.", "TXT", `"hello"`)
	dns.Set("all.test.", "TXT", `"v=spf1 ip4:0.0.0.0/0 ip6:::/0 +all"`)

	for name, wantText := range map[string]string{
		"host:none.test": "the host has no IP address",
		"spf:nospf.test": "no SPF record",
		"spf:all.test":   "no IP address that can be allowlisted",
		"spf:org":        "top-level",
		"host:":          "invalid DNS name",
	} {
		_, err := agent.Server.AllowName(t.Context(), "root", name, 0, permanent, "")
		wantAPIError(t, "adding "+name, err, http.StatusBadRequest, wantText)
	}

	_, err := agent.Server.DisallowName("root", "spf:other.test")
	wantAPIError(t, "removing an unknown entry", err, http.StatusNotFound, "is not on the allowlist")
	_, err = agent.Server.DisallowName("root", "spf:config.test")
	wantAPIError(t, "removing an entry of the config", err, http.StatusConflict, "in the config")

	wantEqual(t, "registry size after rejected requests", agent.AllowlistRegistry.Len(), 0)
}

// A name whose lookup times out is accepted, and counts toward the limit. An entry of the config does not count.
// Additions and imports have the same limit.
func TestAllowNameLimitsNumberOfEntries(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver), agenttest.Allow("spf:config.test"))
	dns.Set("silent.test.", "A", "198.18.0.7")
	dns.DropQueries("silent.test.")

	if err := allowName(t, agent, "host:silent.test"); err != nil {
		t.Fatalf("adding a name whose lookup times out = %v, want no error", err)
	}
	importName := func(n int) error {
		return agent.Server.ImportName("root", control.Sender{Rule: fmt.Sprintf("domain:d%d.test", n)})
	}
	for n := 2; n < allowlist.MaxNameRecords; n++ {
		if err := importName(n); err != nil {
			t.Fatalf("importing entry %d = %v, want no error", n, err)
		}
	}
	if err := allowName(t, agent, "domain:last.test"); err != nil {
		t.Fatalf("adding the last entry = %v, want no error", err)
	}

	wantAPIError(t, "adding one more", allowName(t, agent, "domain:more.test"), http.StatusConflict, "too many")
	wantAPIError(t, "importing one more", importName(0), http.StatusConflict, "too many")

	if err := allowName(t, agent, "domain:last.test"); err != nil {
		t.Errorf("renewing an entry = %v, want no error", err)
	}
	if _, err := agent.Server.DisallowName("root", "domain:last.test"); err != nil {
		t.Errorf("removing an entry = %v, want no error", err)
	}
}

// The list must show which user allowlisted a prefix, and how often the rule prevented a block.
func TestAllowlistedPrefixRecordsUsageCount(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	p := netip.MustParsePrefix("198.18.1.0/24")
	if _, err := agent.Server.Allow("anna (uid 1000)", p, 0, permanent, "office"); err != nil {
		t.Fatal(err)
	}

	// Three sources attack twice each.
	for i := range 3 {
		for range 2 { // each source is counted at most once per hour
			agent.ProcessDictionaryAttack(fmt.Sprintf("198.18.1.%d", i), attackSize)
		}
	}
	const force = true
	agent.AllowlistRegistry.Save(time.Now(), force)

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
	agent.AllowlistRules.Refresh(t.Context(), withoutPostconf)
	agent.ProcessDictionaryAttack("198.18.2.7", attackSize)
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

func TestDomainEntryIsConfirmedDespiteUnrelatedBlocks(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set("1.0.18.198.in-addr.arpa.", "PTR", "mx.partner.test.")
	dns.Set("mx.partner.test.", "A", "198.18.0.1")
	agent.ProcessDictionaryAttack("198.18.0.1", attackSize)
	agent.ProcessDictionaryAttack("198.18.9.1", attackSize)

	entry, err := agent.Server.AllowName(t.Context(), "root", "domain:partner.test", 0, permanent, "")
	if err != nil {
		t.Fatalf("AllowName: %v", err)
	}

	wantPassed(t, "after AllowName", agent, "198.18.0.1")
	warning, _ := agent.Server.ConfirmName(t.Context(), &entry)
	wantEqual(t, "warning", warning, "")
}
