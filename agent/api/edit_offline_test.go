package api_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/api/offline"
	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// An unblock was queued a minute ago, while the agent was unreachable. It is applied only after a new manual block.
func TestOfflineCommandDoesNotUndoLaterBlock(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	p := netip.MustParsePrefix("198.18.0.1/32")
	if _, err := agent.Server.Block("root", p, time.Hour, temporary, ""); err != nil {
		t.Fatal(err)
	}

	old := offline.Order{
		Time:     time.Now().Add(-time.Minute),
		Who:      "ann",
		Do:       offline.Unblock,
		Prefixes: []netip.Prefix{p},
		Until:    time.Now(),
	}
	if err := agent.OfflineCommands.Apply(old); err != nil {
		t.Fatal(err)
	}

	if got := agent.Table.Decide(p, time.Now()); got.Rule != block.RuleManualBlock {
		t.Errorf("after an earlier offline unblock, the decision is %+v, want the manual block", got)
	}
}

// While the agent is down, mxshieldctl does not know the DNS-based allowlist entries, so it queues any ban.
func TestQueuedBanDoesNotOverrideExemption(t *testing.T) {
	t.Parallel()
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set("partner.example.net.", "A", "198.18.0.1")
	dns.Set("abuser.example.net.", "A", "198.18.0.2")
	for _, name := range []string{"host:partner.example.net", "host:abuser.example.net"} {
		if _, err := agent.Server.AllowName(t.Context(), "root", name, time.Hour, temporary, ""); err != nil {
			t.Fatalf("AllowName(%q): %v", name, err)
		}
	}
	agent = restartWithRules(t, agent)

	for _, test := range []struct {
		name, prefix, reason string
		want                 block.Rule
	}{
		{"a ban of an exempt client", "198.18.0.1/32", "fail2ban sshd", block.RuleSender},
		{"an operator's block of an exempt client", "198.18.0.2/32", "spam", block.RuleManualBlock},
		{"a ban of another client", "198.18.0.3/32", "fail2ban sshd", block.RuleManualBlock},
	} {
		p := netip.MustParsePrefix(test.prefix)
		order := offline.Order{
			Time:     time.Now(),
			Who:      "root",
			Do:       offline.Block,
			Prefixes: []netip.Prefix{p},
			Until:    time.Now().Add(time.Hour),
			Reason:   test.reason,
		}
		if err := agent.OfflineCommands.Apply(order); err != nil {
			t.Fatal(err)
		}

		if got := agent.Table.Decide(p, time.Now()).Rule; got != test.want {
			t.Errorf("after %s, the rule is %s, want %s", test.name, got, test.want)
		}
	}

	warnings := fmt.Sprint(agent.Warnings.All())
	if !strings.Contains(warnings, `"block 198.18.0.1"`) || !strings.Contains(warnings, "host:partner.example.net") {
		t.Errorf("the warnings are %q, want one that names the ban and the allowlist entry", warnings)
	}
}

func TestQueuedBanDoesNotOverrideExemptionInsideIt(t *testing.T) {
	t.Parallel()
	const partner, unblocked, other = "2001:db8:1::25", "2001:db8:2::25", "2001:db8:3::25"
	dns, resolver, _ := resolvetest.Serve(t)
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	dns.Set("example.net.", "TXT", `"v=spf1 ip6:`+partner+` -all"`)
	if _, err := agent.Server.AllowName(t.Context(), "root", "spf:example.net", time.Hour, temporary, ""); err != nil {
		t.Fatal(err)
	}
	until := time.Now().Add(time.Hour)
	single := netip.MustParsePrefix(unblocked + "/128")
	applyEntry(t, agent, block.Entry{Prefix: single, Kind: block.Clear, Until: until})

	ban := offline.Order{Time: time.Now(), Who: "root", Do: offline.Block, Until: until, Reason: "fail2ban sshd"}
	for _, addr := range []string{partner, unblocked, other} {
		ban.Prefixes = append(ban.Prefixes, block.SourceOf(netip.MustParseAddr(addr), block.SourceBits6))
	}
	if err := agent.OfflineCommands.Apply(ban); err != nil {
		t.Fatal(err)
	}

	wantPassed(t, "after the bans", agent, partner, unblocked)
	wantDropped(t, "after the bans", agent, other)
}

// fail2ban ends a ban by replacing it with a block for one second, which has expired when the agent starts.
func TestExpiredQueuedCommandEndsEntryThatItReplaces(t *testing.T) {
	t.Parallel()
	const banned, allowed, other = "2001:db8:1::1", "2001:db8:2::1", "2001:db8:3::1"
	agent := agenttest.New(t)
	apply := func(order offline.Order, addr string, age, duration time.Duration) {
		order.Time = time.Now().Add(-age)
		order.Until = order.Time.Add(duration)
		order.Prefixes = []netip.Prefix{block.SourceOf(netip.MustParseAddr(addr), block.SourceBits6)}
		if err := agent.OfflineCommands.Apply(order); err != nil {
			t.Fatal(err)
		}
	}
	ban := offline.Order{Who: "root", Do: offline.Block, Reason: "fail2ban sshd"}
	allow := offline.Order{Who: "root", Do: offline.Allow}

	apply(ban, banned, 2*time.Minute, time.Hour)
	apply(allow, allowed, 2*time.Minute, time.Hour)
	wantDropped(t, "after the ban", agent, banned)

	// A grace period inside the network prevents a new ban, but must not prevent the unban.
	neighbor := netip.MustParsePrefix("2001:db8:1::2/128")
	applyEntry(t, agent, block.Entry{Prefix: neighbor, Kind: block.Clear, Until: time.Now().Add(time.Hour)})

	apply(ban, banned, time.Minute, time.Second)
	apply(allow, allowed, time.Minute, time.Second)
	apply(ban, other, time.Minute, time.Second)

	wantPassed(t, "after the unban", agent, banned)
	wantPassed(t, "after a restart", agent.Restart(t), banned)
	if got := agent.Table.Decide(netip.MustParsePrefix(allowed+"/128"), time.Now()); got.By != nil {
		t.Errorf("after the allowlist entry was shortened, %+v decides, want no entry", got.By)
	}
	if warnings := fmt.Sprint(agent.Warnings.All()); !strings.Contains(warnings, `"block 2001:db8:3::/64"`) {
		t.Errorf("the warnings are %q, want one about the expired block that replaces nothing", warnings)
	}
}

func TestImportSkipsDNSAllowlistAndKeepsMark(t *testing.T) {
	t.Parallel()
	partner := netip.MustParsePrefix("198.18.0.1/32")
	bot := netip.MustParsePrefix("198.18.0.2/32")
	queuedBot := netip.MustParsePrefix("198.18.0.3/32")
	dns, resolver, _ := resolvetest.Serve(t)
	dns.Set("partner.example.net.", "A", "198.18.0.1")
	dns.Set("1.0.18.198.in-addr.arpa.", "PTR", "partner.example.net.")
	agent := agenttest.New(t, agenttest.Resolver(resolver))
	_, err := agent.Server.AllowName(t.Context(), "root", "domain:example.net", time.Hour, temporary, "")
	if err != nil {
		t.Fatal(err)
	}

	sum, err := agent.Server.Orders("root", []control.Order{
		{Kind: block.Block, Prefix: partner, Imported: true},
		{Kind: block.Block, Prefix: bot, Imported: true},
	})
	if err != nil || sum.Done != 1 || sum.Conflicts != 1 {
		t.Errorf("Orders = %+v, %v; want one block and one conflict", sum, err)
	}
	queued := offline.Order{
		Time:     time.Now(),
		Do:       offline.Block,
		Prefixes: []netip.Prefix{partner, queuedBot},
		Imported: true,
	}
	if err := agent.OfflineCommands.Apply(queued); err != nil {
		t.Fatal(err)
	}

	agent = restartWithRules(t, agent)
	if got := agent.Table.CoveringEntries(partner); len(got) > 0 {
		t.Errorf("the partner has the entries %+v, want none", got)
	}
	for _, p := range []netip.Prefix{bot, queuedBot} {
		if got := agent.Table.Decide(p, time.Now()).By; got == nil || !got.IsImported() {
			t.Errorf("%s is blocked by %+v, want an imported block", p, got)
		}
	}
}
