package block

import (
	"net/netip"
	"testing"
	"time"
)

// countEnforced returns how many of the first n addresses from hostAddr the Sink drops.
func countEnforced(sink *fakeSink, n int, now time.Time) (enforced int) {
	for i := range n {
		if sink.scope(netip.MustParseAddr(hostAddr(i)), now) != ScopeNone {
			enforced++
		}
	}
	return enforced
}

func TestBudgetLimitsEnforcedPeerBlocks(t *testing.T) {
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink, Budget: Budget{Minute: 10, Live: 25}})
	now := t0.Add(time.Second)
	blockOf := func(host int) Entry { return autoBlock(hostAddr(host), Dictionary, time.Hour, now) }

	// Thirty blocks with nearly the same timestamp arrive, newest first. Ten are enforced at once.
	for i := 29; i >= 0; i-- {
		mustMerge(t, tab, fromPeer(blockOf(i), "mx2", uint64(i+1), t0), now)
		if got := countEnforced(sink, 100, now); got > 10 {
			t.Fatalf("%d blocks of a burst are enforced, want at most 10", got)
		}
	}

	// The rest follow as the budget allows, oldest first.
	for _, tt := range []struct {
		after time.Duration
		want  int
	}{
		{time.Second, 10},
		{31 * time.Second, 15},
		{61 * time.Second, 20},
		{5 * time.Minute, 25},
	} {
		now = t0.Add(tt.after)
		tab.Expire(now)

		for i := range 30 {
			if got, want := tab.Decide(mustPrefix(hostAddr(i)), now).Drop, i < tt.want; got != want {
				t.Errorf("Decide(%s).Drop after %s = %t, want %t", hostAddr(i), tt.after, got, want)
			}
		}
		wantEqual(t, "enforced blocks after "+tt.after.String(), countEnforced(sink, 100, now), tt.want)
		wantEqual(t, "deferred blocks after "+tt.after.String(), tab.OverBudget("mx2"), 30-tt.want)
	}

	// Each origin has its own budget. Manual blocks and unblocks are not limited.
	mustMerge(t, tab, fromPeer(blockOf(50), "mx3", 1, t0), now)
	mustMerge(t, tab, fromPeer(manualBlock(hostAddr(51), now.Add(time.Hour)), "mx2", 31, t0), now)
	mustMerge(t, tab, fromPeer(manualUnblock(hostAddr(0), now), "mx2", 32, t0), now)
	wantDecidedScope(t, tab, hostAddr(50), now, ScopeMX)
	wantDecidedScope(t, tab, hostAddr(51), now, ScopeAll)
	wantDecidedScope(t, tab, hostAddr(0), now, ScopeNone)

	// Blocks that stay below the rate are still limited to 25 in total.
	for i := range 40 {
		created := t0.Add(time.Duration(i) * 7 * time.Second)
		mustMerge(t, tab, fromPeer(blockOf(100+i), "mx4", uint64(i+1), created), now)
	}
	tab.Expire(now)
	wantEqual(t, "enforced blocks of a slow peer", len(tab.Prefixes(Query{Origin: "mx4"}, now)), 25)

	// Expired blocks free up the budget for new ones.
	later := now.Add(61 * time.Minute)
	tab.Expire(later)
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(99), Dictionary, 2*time.Hour, later), "mx2", 99, later), later)
	tab.Expire(later.Add(2 * time.Second))
	wantDecidedScope(t, tab, hostAddr(99), later, ScopeMX)
}

// TestPeerBlockLimitAppliesToReinstatedBlocks merges blocks while an OriginClear entry voids them. When that entry
// stops applying, the budget must be applied before any of the blocks is enforced.
func TestPeerBlockLimitAppliesToReinstatedBlocks(t *testing.T) {
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink, Budget: Budget{Minute: 10, Live: 10}})
	now := t0.Add(5 * time.Minute)

	mustMerge(t, tab, fromPeer(Entry{Kind: OriginClear, Target: "mx2"}, "mx3", 1, now), now)
	for i := range 30 {
		mustMerge(t, tab, fromPeer(autoBlock(hostAddr(i), Dictionary, time.Hour, now), "mx2", uint64(i+1), t0), now)
	}
	tab.Expire(now)
	wantEqual(t, "enforced void blocks", countEnforced(sink, 30, now), 0)

	// Suspending mx3 reinstates the blocks. The second time, some of them were over the budget before.
	for range 2 {
		tab.Suspend("mx3", true, now)
		wantEqual(t, "enforced reinstated blocks", countEnforced(sink, 30, now), 10)

		tab.Suspend("mx3", false, now)
		wantEqual(t, "enforced void blocks", countEnforced(sink, 30, now), 0)

		now = now.Add(2 * time.Second)
		tab.Expire(now)
	}

	// Once 25 of the blocks have expired, the remaining five fit into the budget.
	for i := range 25 {
		shortened := autoBlock(hostAddr(i), Dictionary, time.Second, now)
		mustMerge(t, tab, fromPeer(shortened, "mx2", uint64(100+i), t0.Add(time.Second)), now)
	}
	now = now.Add(time.Minute)
	tab.Expire(now)
	tab.Suspend("mx3", true, now)
	wantEqual(t, "enforced remaining blocks", countEnforced(sink, 30, now), 5)
}
