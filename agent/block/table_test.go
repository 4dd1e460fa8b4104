package block

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestUnblockExemptsAddressInsideBlockedCIDR(t *testing.T) {
	tab, sink := newTable(t)
	mustApply(t, tab, manualBlock("198.51.100.0/24", forever), t0)

	result := mustApply(t, tab, manualUnblock("198.51.100.7", t0.Add(time.Hour)), t0.Add(time.Second))
	wantEqual(t, "CancelledTotal", result.CancelledTotal, 1)

	now := t0.Add(2 * time.Second)
	wantKernelScope(t, sink, "198.51.100.7", now, ScopeNone)
	wantKernelScope(t, sink, "198.51.100.8", now, ScopeAll)
	wantKernelScope(t, sink, "198.51.101.1", now, ScopeNone)

	d := tab.Decide(mustPrefix("198.51.100.7"), now)
	wantEqual(t, "Decision.Drop", d.Drop, false)
	wantEqual(t, "Decision.Rule", d.Rule, RuleCleared)
	wantEqual(t, "prefix of the cancelled block", decidingEntry(t, d).Prefix, mustPrefix("198.51.100.0/24"))
	wantEqual(t, "Decision.Clear", d.Clear, &result.Entry)

	// A block that is newer than the unblock takes effect.
	mustApply(t, tab, manualBlock("198.51.100.7", forever), now)
	wantKernelScope(t, sink, "198.51.100.7", now, ScopeAll)
}

func TestUnblockCIDRCancelsBlocksInsideIt(t *testing.T) {
	tab, sink := newTable(t)
	for i := range 100 {
		mustApply(t, tab, autoBlock(fmt.Sprintf("198.51.100.%d", i), Dictionary, 72*time.Hour, t0), t0)
	}
	for i := range 5 {
		mustApply(t, tab, autoBlock(fmt.Sprintf("2001:db8:1:%d::/64", i), Dictionary, 72*time.Hour, t0), t0)
	}

	now := t0.Add(time.Second)
	result := mustApply(t, tab, manualUnblock("198.51.100.0/24", t0.Add(time.Hour)), now)
	wantEqual(t, "CancelledTotal", result.CancelledTotal, 100)
	wantRuleCount(t, sink, 5) // the IPv6 blocks

	mustApply(t, tab, manualUnblock("2001:db8::/32", t0.Add(time.Hour)), now)
	wantRuleCount(t, sink, 0)
}

func TestGracePeriodPreventsAutomaticBlocks(t *testing.T) {
	const client = "203.0.113.7"
	tab, sink := newTable(t)
	mustApply(t, tab, autoBlock(client, Dictionary, 72*time.Hour, t0), t0)
	mustApply(t, tab, manualUnblock(client, t0.Add(time.Hour)), t0.Add(time.Second))

	_, err := tab.Apply(autoBlock(client, Dictionary, 72*time.Hour, t0), t0.Add(30*time.Minute))
	_ = wantErrorAs[*HeldError](t, "an automatic block during the grace period", err)
	wantRuleCount(t, sink, 0)

	// After the grace period, the client can be blocked again.
	later := t0.Add(61 * time.Minute)
	mustApply(t, tab, autoBlock(client, Dictionary, 72*time.Hour, later), later)
	wantKernelScope(t, sink, client, later, ScopeMX)

	// An unblock cancels a block that a peer created during the grace period, even after that period has ended.
	mx2 := fakePeer{name: "mx2"}
	peerBlock := mx2.create(autoBlock(client, AuthBrute, 100*time.Hour, t0), t0.Add(20*time.Minute))
	mustMerge(t, tab, peerBlock, later)

	d := tab.Decide(mustPrefix(client), later)
	wantEqual(t, "node of the deciding block", decidingEntry(t, d).Origin, "mx1")
	wantEqual(t, "Decision.Scope", d.Scope, ScopeMX)
}

func TestIPv6UnblockDoesNotAffectIPv4(t *testing.T) {
	tab, sink := newTable(t)

	mustApply(t, tab, manualUnblock("::/32", t0.Add(time.Hour)), t0)
	mustApply(t, tab, autoBlock("198.51.100.7", Dictionary, time.Hour, t0), t0)

	wantKernelScope(t, sink, "198.51.100.7", t0, ScopeMX)
}

func TestManualEntriesOverrideAutomaticBlocks(t *testing.T) {
	const client = "198.51.100.7"
	tab, sink := newTable(t)

	// An allow overrides an automatic block, and a more specific manual block overrides the allow.
	mustApply(t, tab, autoBlock(client, Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, manualAllow("198.51.100.0/24", forever), t0)
	wantKernelScope(t, sink, client, t0, ScopeNone)

	manual := mustApply(t, tab, manualBlock(client, t0.Add(time.Hour)), t0).Entry
	wantKernelScope(t, sink, client, t0, ScopeAll)

	// An automatic block does not replace the manual one.
	result := mustApply(t, tab, autoBlock(client, Dictionary, 2*time.Hour, t0), t0.Add(time.Minute))
	wantEqual(t, "result of another automatic block", result, Result{Entry: manual, Already: true})

	// Nothing is left once the allow is revoked and the blocks have expired.
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: Disallow}, t0.Add(time.Minute))
	tab.Expire(t0.Add(2 * time.Hour))
	wantRuleCount(t, sink, 0)
}

// wantBlocks checks the prefixes and the total of a list of blocks, in any order.
func wantBlocks(t *testing.T, what string, list []Entry, total int, want ...string) {
	t.Helper()

	var got []string
	for _, e := range list {
		got = append(got, e.Prefix.String())
	}
	slices.Sort(got)

	wantEqual(t, what, got, want)
	wantEqual(t, "total of "+what, total, len(want))
}

// TestAllowOverridesBlocksWithoutCancellingThem checks that overridden blocks apply again when the allow expires, and
// that more specific manual blocks stay in effect.
func TestAllowOverridesBlocksWithoutCancellingThem(t *testing.T) {
	tab, _ := newTable(t)
	mustApply(t, tab, manualBlock("203.0.113.7", forever), t0)
	mustApply(t, tab, autoBlock("203.0.113.8", Dictionary, 72*time.Hour, t0), t0)
	mustApply(t, tab, manualBlock("203.0.0.0/16", forever), t0)

	result := mustApply(t, tab, manualAllow("203.0.113.0/24", t0.Add(time.Hour)), t0)
	wantBlocks(t, "Cancelled", result.Cancelled, result.CancelledTotal)
	wantBlocks(t, "Overridden", result.Overridden, result.OverriddenTotal, "203.0.0.0/16", "203.0.113.8/32")
	wantBlocks(t, "Remaining", result.Remaining, result.RemainingTotal, "203.0.113.7/32")
	wantEqual(t, "grace period of an allow", result.Held, time.Time{})
	wantDecidedScope(t, tab, "203.0.113.8", t0.Add(2*time.Hour), ScopeAll)

	// A second allow overrides nothing more.
	result = mustApply(t, tab, manualAllow("203.0.113.8", forever), t0)
	wantBlocks(t, "Overridden", result.Overridden, result.OverriddenTotal)
	wantBlocks(t, "Remaining", result.Remaining, result.RemainingTotal)

	// An unblock cancels all of the blocks.
	result = mustApply(t, tab, manualUnblock("203.0.113.0/24", t0.Add(time.Hour)), t0)
	wantBlocks(t, "Cancelled", result.Cancelled, result.CancelledTotal,
		"203.0.0.0/16", "203.0.113.7/32", "203.0.113.8/32")
	wantBlocks(t, "Overridden", result.Overridden, result.OverriddenTotal)
	wantBlocks(t, "Remaining", result.Remaining, result.RemainingTotal)
}

// TestSecondUnblockDoesNotShortenGracePeriod follows an unblock for 30 days with one that has the default grace period.
func TestSecondUnblockDoesNotShortenGracePeriod(t *testing.T) {
	const client = "203.0.113.7"
	tab, _ := newTable(t)
	longEnd := t0.Add(30 * 24 * time.Hour)
	mustApply(t, tab, manualUnblock(client, longEnd), t0)

	result := mustApply(t, tab, manualUnblock(client, t0.Add(2*time.Hour)), t0.Add(time.Hour))
	wantEqual(t, "Entry.Until of the second unblock", result.Entry.Until, longEnd)
	wantEqual(t, "Held of the second unblock", result.Held, longEnd)

	now := t0.Add(24 * time.Hour)
	_, err := tab.Apply(autoBlock(client, Dictionary, time.Hour, t0), now)
	_ = wantErrorAs[*HeldError](t, "an automatic block in the first grace period", err)

	// An unblock with a zero Until explicitly ends the grace period.
	result = mustApply(t, tab, manualUnblock(client, noGracePeriod), now)
	wantEqual(t, "Held of an unblock without a grace period", result.Held, now)
	mustApply(t, tab, autoBlock(client, Dictionary, time.Hour, now.Add(time.Minute)), now.Add(time.Minute))

	// Result.Held includes the grace period of a wider unblock.
	mustApply(t, tab, manualUnblock("203.0.113.0/24", now.Add(9*time.Hour)), now)
	result = mustApply(t, tab, manualUnblock(client, now.Add(time.Hour)), now)
	wantEqual(t, "Entry.Until inside a wider unblock", result.Entry.Until, now.Add(time.Hour))
	wantEqual(t, "Held inside a wider unblock", result.Held, now.Add(9*time.Hour))
}

// TestRenewedBlockKeepsMaximumHitCount checks that hits are not summed. Each verdict counts from the first event, so
// its hits include those of earlier verdicts.
func TestRenewedBlockKeepsMaximumHitCount(t *testing.T) {
	tab, _ := newTable(t)
	e := autoBlock("203.0.113.7", Dictionary, time.Hour, t0)

	for _, tt := range []struct{ hits, want uint32 }{{hits: 10, want: 10}, {hits: 50, want: 50}, {hits: 20, want: 50}} {
		e.Hits = tt.hits
		got := mustApply(t, tab, e, t0).Entry.Hits
		if got != tt.want {
			t.Errorf("Hits after a verdict with %d hits = %d, want %d", tt.hits, got, tt.want)
		}
	}
}

func TestWidestScopeOfOverlappingBlocksApplies(t *testing.T) {
	const client = "198.51.100.7"
	longer := autoBlock(client, Dictionary, 3*time.Hour, t0)
	wider := autoBlock(client, AuthBrute, time.Hour, t0)

	// Two blocks of one node are combined.
	tab, sink := newTable(t)
	mustApply(t, tab, longer, t0)
	result := mustApply(t, tab, wider, t0.Add(time.Second))
	wantEqual(t, "Result.Already", result.Already, true)
	wantEqual(t, "expiry of the combined block", result.Entry.Until, longer.Until)
	wantEqual(t, "hits of the combined block", result.Entry.Hits, autoBlockHits)
	wantKernelScope(t, sink, client, t0.Add(time.Second), ScopeAll)

	// Of the blocks of two nodes, the one with the wider scope applies until it expires, and then the other.
	tab, sink = newTable(t)
	mustApply(t, tab, wider, t0)
	mustMerge(t, tab, createdBy(longer, "mx2", t0), t0)
	wantKernelScope(t, sink, client, t0, ScopeAll)

	later := t0.Add(61 * time.Minute)
	removed := tab.Expire(later)
	wantEqual(t, "entries that Expire removed", removed, 1)
	wantKernelScope(t, sink, client, later, ScopeMX)
}

func TestFullTableRejectsOnlyAutomaticBlocks(t *testing.T) {
	tab := New(Options{Origin: "mx1", MaxEntries: 3})
	for i := range 3 {
		mustApply(t, tab, autoBlock(fmt.Sprintf("198.51.100.%d", i), Dictionary, time.Hour, t0), t0)
	}

	_, err := tab.Apply(autoBlock("198.51.100.9", Dictionary, time.Hour, t0), t0)
	wantError(t, "an automatic block in a full table", err, ErrFull)

	mustApply(t, tab, manualBlock("198.51.100.9", forever), t0)
}
