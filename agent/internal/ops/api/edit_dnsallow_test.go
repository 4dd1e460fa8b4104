package api_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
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
	n, r, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(r))
	n.Set("home.example.net.", "A", "198.18.0.1")
	agent.ProcessDictionaryAttack("198.18.0.1", 100)
	if !agent.Drops("198.18.0.1") {
		t.Fatal("the host is not blocked")
	}
	s, err := agent.Server.AllowName(t.Context(), "root", "host:Home.example.net", 30*24*time.Hour, false, "works from home")
	if err != nil || s.Rule != "host:home.example.net" || s.Ranges != 1 || s.By != "root" || s.Reason != "works from home" || time.Until(s.Until) < 29*24*time.Hour {
		t.Errorf("%+v, %v", s, err)
	}
	if agent.Drops("198.18.0.1") {
		t.Error("the host is still blocked after the command returned")
	}
	agent.ProcessDictionaryAttack("198.18.0.1", 100)
	next := restartWithRules(t, agent)
	if list := next.DNSAllowlist.List(); len(list) != 1 || list[0].By != "root" || list[0].Used != 1 || list[0].Reason != s.Reason || !list[0].Until.Equal(s.Until) {
		t.Errorf("after a restart: %+v", list)
	}
	next.ProcessDictionaryAttack("198.18.0.1", 100)
	if next.Drops("198.18.0.1") {
		t.Error("the host is blocked after a restart")
	}

	// The rule must stop applying once it expires or is removed.
	agent.DNSAllowlist.Sync(s.Until)
	agent.AllowlistRules.Refresh(t.Context(), false)
	if !agent.Drops("198.18.0.1") {
		t.Error("the rule did not expire")
	}
	if _, err := next.Server.DisallowName("root", "host:home.example.net"); err != nil {
		t.Fatal(err)
	}
	if last := restartWithRules(t, next); len(last.DNSAllowlist.List()) != 0 || last.AllowlistRegistry.Len() != 0 {
		t.Errorf("rules after the removal: %+v", last.DNSAllowlist.List())
	}
}

// The new owner of an allowlisted domain adds attackers to its SPF record. A manual block stops one of them at once.
// After the rule is removed, all of them can be blocked.
func TestAbusedSPFRuleCanBeOverridden(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(r))
	n.Set("sold.test.", "TXT", `"v=spf1 ip4:198.18.0.0/24 ip4:0.0.0.0/0 ip4:10.0.0.0/8 +all"`)
	if s, err := agent.Server.AllowName(t.Context(), "root", "spf:sold.test", 0, true, ""); err != nil || s.Ranges != 1 || len(s.Notes) != 3 {
		t.Fatalf("%+v, %v", s, err)
	}
	for i := range 30 {
		agent.ProcessDictionaryAttack(fmt.Sprintf("198.18.0.%d", i), 100)
	}
	if s := agent.DNSAllowlist.List()[0]; s.Used < 30 || agent.Drops("198.18.0.1") {
		t.Errorf("use count = %d, want at least 30 and no block", s.Used)
	}
	if _, err := agent.Server.Block("root", netip.MustParsePrefix("198.18.0.1/32"), time.Hour, false, ""); err != nil || !agent.Drops("198.18.0.1") {
		t.Errorf("the manual block does not apply: %v", err)
	}
	if _, err := agent.Server.DisallowName("root", "spf:sold.test"); err != nil {
		t.Fatal(err)
	}
	agent.ProcessDictionaryAttack("198.18.0.2", 100)
	if !agent.Drops("198.18.0.2") {
		t.Error("the source is not blocked after the rule was removed")
	}
}

func TestAllowDomainUnblocksItsServer(t *testing.T) {
	t.Parallel()
	n, r, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(r))
	n.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mx.partner.test.")
	n.Set("mx.partner.test.", "A", "198.18.0.1")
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
	n, r, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("spf:config.test"))
	n.Set("nospf.test.", "TXT", `"hello"`)
	n.Set("all.test.", "TXT", `"v=spf1 ip4:0.0.0.0/0 ip6:::/0 +all"`)
	n.Set("silent.test.", "A", "198.18.0.7")
	n.DropQueries("silent.test.")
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
	for _, c := range []struct {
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
		var e *control.Error
		if !errors.As(c.err, &e) || e.Status != c.status || !strings.Contains(e.Text, c.wantText) || e.Hint == "" {
			t.Errorf("%+v, want %d %q", c.err, c.status, c.wantText)
		}
	}
	if agent.AllowlistRegistry.Len() > 0 {
		t.Errorf("%+v", agent.AllowlistRegistry)
	}
	if err := add("host:silent.test"); err != nil {
		t.Errorf("the rule was rejected because of a DNS timeout: %v", err)
	}
	for i := range allowlist.MaxManualDNSEntries {
		if err := add(fmt.Sprintf("domain:d%d.test", i)); (err != nil) != (i == allowlist.MaxManualDNSEntries-1) {
			t.Fatalf("name %d: %v", i, err)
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
	list := func(agent *agenttest.Agent) control.Listed {
		t.Helper()
		l := agent.Server.List(block.Query{Kinds: []block.Kind{block.Allow}})
		if len(l.Entries) != 1 {
			t.Fatalf("%+v", l)
		}
		return l.Entries[0]
	}
	if e := list(agent); e.By != "anna (uid 1000)" || e.Used != 3 || e.LastUsed.IsZero() {
		t.Errorf("%+v", e)
	}
	// Uses of a rule from the config file are counted too.
	agent.AllowlistRules.Configure([]config.Allow{{Prefix: netip.MustParsePrefix("198.18.2.0/24"), Line: 3}})
	agent.AllowlistRules.Refresh(t.Context(), false)
	agent.ProcessDictionaryAttack("198.18.2.7", 100)
	if uses := agent.AllowlistRegistry.UsageCounts(agent.Table.Never()); len(uses) != 1 || uses["198.18.2.0/24"] != 1 {
		t.Errorf("uses of the config rule: %v", uses)
	}
	agent.AllowlistRegistry.Prune(agent.DNSAllowlist, time.Now())
	if agent.AllowlistRegistry.Len() != 2 {
		t.Errorf("%+v", agent.AllowlistRegistry)
	}
	if _, err := agent.Server.Disallow("root", p); err != nil {
		t.Fatal(err)
	}
	if agent.AllowlistRegistry.Len() != 1 {
		t.Errorf("%+v", agent.AllowlistRegistry)
	}
}
