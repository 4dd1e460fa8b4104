package block

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestAllowedAddressPassesInsideBlockedSlash64(t *testing.T) {
	tab, sink := newTable(t, "2001:db8:9::25")

	mustApply(t, tab, autoBlock("2001:db8:5::/64", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, manualAllow("2001:db8:5::1", forever), t0)
	wantKernelScope(t, sink, "2001:db8:5::1", t0, ScopeNone)
	wantKernelScope(t, sink, "2001:db8:5::2", t0, ScopeMX)

	result := mustApply(t, tab, autoBlock("2001:db8:9::/64", Dictionary, time.Hour, t0), t0)
	wantEqual(t, "Result.Open", result.Open, []Never{{Prefix: mustPrefix("2001:db8:9::25"), Rule: "own address"}})
	wantKernelScope(t, sink, "2001:db8:9::25", t0, ScopeNone)
	wantKernelScope(t, sink, "2001:db8:9::26", t0, ScopeMX)
}

// newTableWithExemptions returns a table that never blocks the built-in ranges, its own address 192.0.2.25, and the
// configured network 203.0.113.0/24.
func newTableWithExemptions(t *testing.T) (*Table, *fakeSink) {
	tab, sink := newTable(t)
	rules := append(builtinNeverRules(),
		Never{Prefix: mustPrefix("192.0.2.25"), Rule: "own address"},
		Never{Prefix: mustPrefix("203.0.113.0/24"), Rule: "allow in config line 4", Config: true},
	)
	mustSetNever(t, tab, t0, rules...)
	return tab, sink
}

func TestNeverBlockRulesPreventAllBlocks(t *testing.T) {
	tab, _ := newTableWithExemptions(t)

	for _, p := range []string{
		"192.0.2.25", "203.0.113.9", "203.0.113.0/25", "127.0.0.1", "10.1.2.3", "fe80::1", "::1", "224.0.0.1",
		"::ffff:10.0.0.1", "100.64.3.4", "fd00::1",
	} {
		for _, e := range []Entry{manualBlock(p, forever), autoBlock(p, Dictionary, time.Hour, t0)} {
			_, err := tab.Apply(e, t0)
			_ = wantErrorAs[*NeverError](t, fmt.Sprintf("a %s block of %s", e.Cause, p), err)
		}
	}
}

// A manual entry covers at most an IPv4 /16 or an IPv6 /32, and an automatic block at most an IPv4 /24.
func TestOverlyWidePrefixesAreRejected(t *testing.T) {
	tab, _ := newTable(t)

	for _, p := range []string{"192.0.0.0/15", "2001::/31", "0.0.0.0/0", "::/0"} {
		_, err := tab.Apply(manualUnblock(p, t0.Add(time.Hour)), t0)
		wantError(t, "an unblock of "+p, err, ErrPrefix)
	}
	mustApply(t, tab, manualUnblock("::/32", t0.Add(time.Hour)), t0)
	_, err := tab.Apply(autoBlock("198.51.100.0/23", Dictionary, time.Hour, t0), t0)
	wantError(t, "an automatic block of a /23", err, ErrPrefix)
}

func TestEditedStateFileCannotBlockExemptAddress(t *testing.T) {
	tab, sink := newTableWithExemptions(t)

	mustLoad(t, tab, createdBy(manualBlock("203.0.113.9", forever), "mx1", t0))
	mustResync(t, tab, sink, t0)

	wantRuleCount(t, sink, 0)
	wantDecidedScope(t, tab, "203.0.113.9", t0, ScopeNone)
	wantEqual(t, "Decision.Rule", tab.Decide(mustPrefix("203.0.113.9"), t0).Rule, RuleConfig)
}

// A blocked network gets an exception for each never-block rule inside it. Removing the rule removes the exception.
func TestNeverBlockRuleMakesExceptionInBlockedNetwork(t *testing.T) {
	tab, sink := newTableWithExemptions(t)

	mustApply(t, tab, manualBlock("192.0.2.0/24", forever), t0)
	wantKernelScope(t, sink, "192.0.2.25", t0, ScopeNone)
	wantKernelScope(t, sink, "192.0.2.26", t0, ScopeAll)

	mustSetNever(t, tab, t0, builtinNeverRules()...)
	wantKernelScope(t, sink, "192.0.2.25", t0, ScopeAll)
}

// TestSenderAllowlistPreventsOnlyAutomaticBlocks checks that an operator can still block one host of a large
// allowlisted sender.
func TestSenderAllowlistPreventsOnlyAutomaticBlocks(t *testing.T) {
	const host, neighbor = "198.51.100.9", "198.51.100.10"
	tab, sink := newTable(t)
	rule := Never{Prefix: mustPrefix("198.51.100.0/25"), Rule: "spf:google.com", Sender: true}

	// The allowlist entry overrides an earlier block.
	earlier := mustApply(t, tab, autoBlock(host, Dictionary, time.Hour, t0), t0).Entry
	mustSetNever(t, tab, t0, rule)
	wantEqual(t, "decision", tab.Decide(mustPrefix(host), t0), Decision{Rule: RuleSender, By: &earlier, Never: &rule})
	wantRuleCount(t, sink, 0)

	// It prevents a later one.
	_, err := tab.Apply(autoBlock(neighbor, Dictionary, time.Hour, t0), t0)
	neverErr := wantErrorAs[*NeverError](t, "an automatic block", err)
	wantEqual(t, "NeverError.By", neverErr.By, rule)
	if !strings.Contains(err.Error(), rule.Rule) {
		t.Errorf("error = %q, want it to name %s", err, rule.Rule)
	}
	if got := neverErr.HintText(); !strings.Contains(got, "block "+neighbor) {
		t.Errorf("HintText() = %q, want it to suggest a manual block of %s", got, neighbor)
	}

	// An automatic block of the enclosing network leaves an exception, but a manual block does not.
	result := mustApply(t, tab, autoBlock("198.51.100.0/24", Dictionary, time.Hour, t0), t0)
	wantEqual(t, "Result.Open of an automatic block", result.Open, []Never{rule})
	wantKernelScope(t, sink, host, t0, ScopeNone)
	wantKernelScope(t, sink, "198.51.100.200", t0, ScopeMX)

	mustApply(t, tab, manualBlock(host, forever), t0)
	wantKernelScope(t, sink, host, t0, ScopeAll)
	wantKernelScope(t, sink, neighbor, t0, ScopeNone)

	result = mustApply(t, tab, manualBlock("198.51.100.0/24", forever), t0)
	wantEqual(t, "Result.Open of a manual block", result.Open, nil)
	wantKernelScope(t, sink, neighbor, t0, ScopeAll)

	// If the prefix is also one of this host's addresses, even manual blocks are rejected.
	own := Never{Prefix: rule.Prefix, Rule: "own"}
	mustSetNever(t, tab, t0, rule, own)
	_, err = tab.Apply(manualBlock(host, forever), t0)
	neverErr = wantErrorAs[*NeverError](t, "a manual block of an own address", err)
	wantEqual(t, "NeverError.By", neverErr.By, own)
}

// TestPortLimitedAllowKeepsOnlyItsPortsOpen also checks that a manual block still closes those ports.
func TestPortLimitedAllowKeepsOnlyItsPortsOpen(t *testing.T) {
	const gateway, neighbor = "198.51.100.9", "198.51.100.10"
	tab, sink := newTable(t)
	rule := Never{Prefix: mustPrefix(gateway), Rule: "users log in", Sender: true, Ports: ScopeSubmission}
	mustSetNever(t, tab, t0, rule)

	result := mustApply(t, tab, autoBlock(gateway, AuthBrute, time.Hour, t0), t0)
	wantEqual(t, "scope of the stored block", result.Entry.Scope, ScopeAll)
	wantEqual(t, "Result.Unenforced", result.Unenforced, "")
	wantEqual(t, "decision", tab.Decide(mustPrefix(gateway), t0), Decision{
		Drop:  true,
		Scope: ScopeMX,
		Until: t0.Add(time.Hour),
		Rule:  RuleBlock,
		By:    &result.Entry,
		Never: &rule,
	})
	wantKernelScope(t, sink, gateway, t0, ScopeMX)

	// The ports also stay open inside a blocked network, but only for the allowed prefix.
	networkBlock := autoBlock("198.51.100.0/24", AuthBrute, time.Hour, t0)
	result = mustApply(t, tab, networkBlock, t0)
	wantEqual(t, "Result.Open", result.Open, nil)
	wantKernelScope(t, sink, gateway, t0, ScopeMX)
	wantKernelScope(t, sink, neighbor, t0, ScopeAll)

	mustApply(t, tab, manualBlock(gateway, forever), t0)
	wantKernelScope(t, sink, gateway, t0, ScopeAll)
}

// A brute-force block closes all ports to a network. A sender rule for one host in it keeps some of them open.
func TestSenderRuleOpensItsPortsInBlockedNetwork(t *testing.T) {
	const gateway, neighbor = "198.51.100.9", "198.51.100.10"
	tab, sink := newTable(t)
	mustApply(t, tab, autoBlock("198.51.100.0/24", AuthBrute, time.Hour, t0), t0)

	for _, tt := range []struct {
		ports      Scope
		wantClosed Scope
		wantRule   Rule
	}{
		{ports: ScopeMX, wantClosed: ScopeSubmission, wantRule: RuleBlock},
		{ports: ScopeSubmission, wantClosed: ScopeMX, wantRule: RuleBlock},
		{ports: ScopeAll, wantClosed: ScopeNone, wantRule: RuleSender},
		{ports: 0, wantClosed: ScopeNone, wantRule: RuleSender}, // a rule that names no ports covers all
	} {
		t.Run("ports="+tt.ports.String(), func(t *testing.T) {
			rule := Never{Prefix: mustPrefix(gateway), Rule: "users log in", Sender: true, Ports: tt.ports}
			mustSetNever(t, tab, t0, rule)
			wantKernelScope(t, sink, gateway, t0, tt.wantClosed)
			wantKernelScope(t, sink, neighbor, t0, ScopeAll)
			wantDecidedScope(t, tab, gateway, t0, tt.wantClosed)
			wantEqual(t, "Decision.Rule", tab.Decide(mustPrefix(gateway), t0).Rule, tt.wantRule)

			// Without the rule, the block closes all ports.
			mustSetNever(t, tab, t0)
			wantKernelScope(t, sink, gateway, t0, ScopeAll)
		})
	}
}

// randomOverlappingPrefix returns a /8 or longer prefix around one of a few addresses, so that many of them overlap. It
// may be ::/8, which numerically encloses the IPv4-mapped range.
func randomOverlappingPrefix(rng *rand.Rand) netip.Prefix {
	text := fmt.Sprintf("198.%d.%d.%d", rng.IntN(2), rng.IntN(2), rng.IntN(4))
	if rng.IntN(2) == 0 {
		text = fmt.Sprintf("%d:0:%d::%d", rng.IntN(2), rng.IntN(3), rng.IntN(3))
	}
	addr := netip.MustParseAddr(text)

	const minBits = 8
	bits := minBits + rng.IntN(addr.BitLen()-minBits+1)
	return netip.PrefixFrom(addr, bits).Masked()
}

// widestCoveringPrefix returns the prefix of the widest rule that covers p, using a linear search.
func widestCoveringPrefix(rules []Never, p netip.Prefix) (widest netip.Prefix) {
	for _, rule := range rules {
		covers := rule.Prefix.Bits() <= p.Bits() && rule.Prefix.Contains(p.Addr())
		isWider := !widest.IsValid() || rule.Prefix.Bits() < widest.Bits()
		if covers && isWider {
			widest = rule.Prefix
		}
	}
	return widest
}

// TestNeverBlockLookupFindsWidestCoveringRule also checks that a rule never matches the other address family.
func TestNeverBlockLookupFindsWidestCoveringRule(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	for range 2000 {
		var rules []Never
		for range rng.IntN(8) {
			rules = append(rules, Never{Prefix: randomOverlappingPrefix(rng), Rule: "test"})
		}
		p := randomOverlappingPrefix(rng)

		rule := newNeverBlockRules(rules).absoluteRule(newPrefixKey(p))

		var got netip.Prefix
		if rule != nil {
			got = rule.Prefix
		}
		if want := widestCoveringPrefix(rules, p); got != want {
			t.Fatalf("rule that covers %s in %v = %s, want %s", p, rules, got, want)
		}
	}
}

func TestCheckExemptionReportsAllowlistEntry(t *testing.T) {
	tab, _ := newTable(t)
	mustApply(t, tab, manualAllow("198.51.100.0/24", t0.Add(time.Hour)), t0)

	client := mustPrefix("198.51.100.7")
	_ = wantErrorAs[*NeverError](t, "CheckExemption", tab.CheckExemption(client, t0))
	wantError(t, "CheckExemption after the entry has expired", tab.CheckExemption(client, t0.Add(2*time.Hour)), nil)
}
