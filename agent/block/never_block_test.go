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
	wantScope(t, sink, "2001:db8:5::1", t0, ScopeNone)
	wantScope(t, sink, "2001:db8:5::2", t0, ScopeMX)

	result := mustApply(t, tab, autoBlock("2001:db8:9::/64", Dictionary, time.Hour, t0), t0)
	wantEqual(t, "Result.Open", result.Open, []Never{{Prefix: mustPrefix("2001:db8:9::25"), Rule: "own address"}})
	wantScope(t, sink, "2001:db8:9::25", t0, ScopeNone)
	wantScope(t, sink, "2001:db8:9::26", t0, ScopeMX)
}

func TestNeverBlockRulesPreventAllBlocks(t *testing.T) {
	tab, sink := newTable(t)
	rules := append(BuiltinNever(false),
		Never{Prefix: mustPrefix("192.0.2.25"), Rule: "own address"},
		Never{Prefix: mustPrefix("203.0.113.0/24"), Rule: "allow in config line 4", Config: true},
	)
	mustSetNever(t, tab, t0, rules...)

	for _, p := range []string{
		"192.0.2.25", "203.0.113.9", "203.0.113.0/25", "127.0.0.1", "10.1.2.3", "fe80::1", "::1", "224.0.0.1",
		"::ffff:10.0.0.1", "100.64.3.4", "fd00::1",
	} {
		for _, e := range []Entry{manualBlock(p, forever), autoBlock(p, Dictionary, time.Hour, t0)} {
			_, err := tab.Apply(e, t0)
			_ = wantErrorAs[*NeverError](t, fmt.Sprintf("a %s block of %s", e.Cause, p), err)
		}
	}

	// Prefixes that are too wide are rejected.
	for _, p := range []string{"192.0.0.0/15", "2001::/31", "0.0.0.0/0", "::/0"} {
		_, err := tab.Apply(manualUnblock(p, t0.Add(time.Hour)), t0)
		wantError(t, "an unblock of "+p, err, ErrPrefix)
	}
	mustApply(t, tab, manualUnblock("::/32", t0.Add(time.Hour)), t0)
	_, err := tab.Apply(autoBlock("198.51.100.0/23", Dictionary, time.Hour, t0), t0)
	wantError(t, "an automatic block of a /23", err, ErrPrefix)

	// An entry from an edited state file cannot block an exempt address either.
	mustLoad(t, tab, createdBy(manualBlock("203.0.113.9", forever), "mx1", t0))
	mustResync(t, tab, sink, t0)
	wantRuleCount(t, sink, 0)
	wantDecidedScope(t, tab, "203.0.113.9", t0, ScopeNone)
	wantEqual(t, "Decision.Rule", tab.Decide(mustPrefix("203.0.113.9"), t0).Rule, RuleConfig)

	// A blocked CIDR gets an exception for each never-block rule inside it. Removing the rule removes the exception.
	mustApply(t, tab, manualBlock("192.0.2.0/24", forever), t0)
	wantScope(t, sink, "192.0.2.25", t0, ScopeNone)
	wantScope(t, sink, "192.0.2.26", t0, ScopeAll)

	mustSetNever(t, tab, t0, BuiltinNever(false)...)
	wantScope(t, sink, "192.0.2.25", t0, ScopeAll)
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
	wantScope(t, sink, host, t0, ScopeNone)
	wantScope(t, sink, "198.51.100.200", t0, ScopeMX)

	mustApply(t, tab, manualBlock(host, forever), t0)
	wantScope(t, sink, host, t0, ScopeAll)
	wantScope(t, sink, neighbor, t0, ScopeNone)

	result = mustApply(t, tab, manualBlock("198.51.100.0/24", forever), t0)
	wantEqual(t, "Result.Open of a manual block", result.Open, nil)
	wantScope(t, sink, neighbor, t0, ScopeAll)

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
	wantScope(t, sink, gateway, t0, ScopeMX)

	// The ports also stay open inside a blocked network, but only for the allowed prefix.
	networkBlock := autoBlock("198.51.100.0/24", AuthBrute, time.Hour, t0)
	result = mustApply(t, tab, networkBlock, t0)
	wantEqual(t, "Result.Open", result.Open, nil)
	wantScope(t, sink, gateway, t0, ScopeMX)
	wantScope(t, sink, neighbor, t0, ScopeAll)

	mustApply(t, tab, manualBlock(gateway, forever), t0)
	wantScope(t, sink, gateway, t0, ScopeAll)

	// Without the rule, the block closes all ports. With a rule for all ports, it closes none.
	tab, sink = newTable(t)
	mustApply(t, tab, networkBlock, t0)
	for _, tt := range []struct{ open, wantClosed Scope }{
		{ScopeMX, ScopeSubmission},
		{ScopeSubmission, ScopeMX},
		{ScopeAll, ScopeNone},
		{0, ScopeNone},
	} {
		t.Run("open="+tt.open.String(), func(t *testing.T) {
			rule.Ports = tt.open
			mustSetNever(t, tab, t0, rule)
			wantScope(t, sink, gateway, t0, tt.wantClosed)
			wantScope(t, sink, neighbor, t0, ScopeAll)
			wantDecidedScope(t, tab, gateway, t0, tt.wantClosed)
			if tt.wantClosed == ScopeNone {
				wantEqual(t, "Decision.Rule", tab.Decide(mustPrefix(gateway), t0).Rule, RuleSender)
			}

			mustSetNever(t, tab, t0)
			wantScope(t, sink, gateway, t0, ScopeAll)
		})
	}
}

// TestNeverBlockLookupFindsWidestCoveringRule also checks that a rule never matches the other address family.
func TestNeverBlockLookupFindsWidestCoveringRule(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	randomPrefix := func() netip.Prefix {
		if rng.IntN(2) == 0 {
			a := netip.AddrFrom4([4]byte{198, byte(rng.IntN(2)), byte(rng.IntN(2)), byte(rng.IntN(4))})
			return netip.PrefixFrom(a, 8+rng.IntN(25)).Masked()
		}
		a := netip.AddrFrom16([16]byte{1: byte(rng.IntN(2)), 5: byte(rng.IntN(3)), 15: byte(rng.IntN(3))})
		// The prefix may be ::/8, which numerically encloses the IPv4-mapped range.
		return netip.PrefixFrom(a, 8+rng.IntN(121)).Masked()
	}

	for range 2000 {
		var rules []Never
		for range rng.IntN(8) {
			rules = append(rules, Never{Prefix: randomPrefix(), Rule: "test"})
		}
		p := randomPrefix()

		var want netip.Prefix
		for _, rule := range rules {
			covers := rule.Prefix.Bits() <= p.Bits() && rule.Prefix.Contains(p.Addr())
			isWider := !want.IsValid() || rule.Prefix.Bits() < want.Bits()
			if covers && isWider {
				want = rule.Prefix
			}
		}

		var got netip.Prefix
		if rule := newNeverBlockRules(rules).absoluteRule(newPrefixKey(p)); rule != nil {
			got = rule.Prefix
		}
		if got != want {
			t.Fatalf("rule that covers %s in %v = %s, want %s", p, rules, got, want)
		}
	}
}
