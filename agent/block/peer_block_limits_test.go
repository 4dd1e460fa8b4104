package block

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

// countEnforced returns how many of the addresses hostAddr(0) to hostAddr(99) the Sink drops.
func countEnforced(sink *fakeSink, now time.Time) (enforced int) {
	for i := range 100 {
		if sink.scope(netip.MustParseAddr(hostAddr(i)), now) != ScopeNone {
			enforced++
		}
	}
	return enforced
}

// newTableWithBudget returns a table that enforces 10 new blocks of a peer per minute, and 25 in total.
func newTableWithBudget() (*Table, *fakeSink) {
	sink := newFakeSink()
	return New(Options{Origin: "mx1", Sink: sink, Budget: Budget{Minute: 10, Live: 25}}), sink
}

// hostBlock returns an automatic block of hostAddr(i) that lasts for an hour.
func hostBlock(i int, now time.Time) Entry { return autoBlock(hostAddr(i), Dictionary, time.Hour, now) }

// createBurst returns the peer's blocks of the first n hosts, all created at t0.
func createBurst(peer *fakePeer, n int) (blocks []Entry) {
	for i := range n {
		blocks = append(blocks, peer.create(hostBlock(i, t0), t0))
	}
	return blocks
}

func TestBudgetLimitsEnforcedPeerBlocks(t *testing.T) {
	const burst = 30
	tab, sink := newTableWithBudget()
	now := t0.Add(time.Second)
	mx2 := &fakePeer{name: "mx2"}

	// The blocks arrive newest first. Ten are enforced at once.
	for _, e := range slices.Backward(createBurst(mx2, burst)) {
		mustMerge(t, tab, e, now)
		if got := countEnforced(sink, now); got > 10 {
			t.Fatalf("%d blocks of a burst are enforced, want at most 10", got)
		}
	}

	// The rest follow at 10 per minute, oldest first, up to the total of 25.
	for _, tt := range []struct {
		after        time.Duration
		wantEnforced int
	}{
		{time.Second, 10},
		{31 * time.Second, 15},
		{61 * time.Second, 20},
		{5 * time.Minute, 25},
	} {
		now = t0.Add(tt.after)
		tab.Expire(now)

		for i := range burst {
			got := tab.Decide(mustPrefix(hostAddr(i)), now).Drop
			if want := i < tt.wantEnforced; got != want {
				t.Errorf("Decide(%s).Drop after %s = %t, want %t", hostAddr(i), tt.after, got, want)
			}
		}
		wantEqual(t, "enforced blocks after "+tt.after.String(), countEnforced(sink, now), tt.wantEnforced)
		wantEqual(t, "deferred blocks after "+tt.after.String(), tab.OverBudget("mx2"), burst-tt.wantEnforced)
	}

	// Another peer has its own budget.
	mx3 := &fakePeer{name: "mx3"}
	mustMerge(t, tab, mx3.create(hostBlock(50, now), t0), now)
	wantDecidedScope(t, tab, hostAddr(50), now, ScopeMX)

	// Manual blocks and unblocks are not limited.
	mustMerge(t, tab, mx2.create(manualBlock(hostAddr(51), now.Add(time.Hour)), t0), now)
	mustMerge(t, tab, mx2.create(manualUnblock(hostAddr(0), now), t0), now)
	wantDecidedScope(t, tab, hostAddr(51), now, ScopeAll)
	wantDecidedScope(t, tab, hostAddr(0), now, ScopeNone)

	// Expired blocks free up the budget for new ones.
	later := now.Add(61 * time.Minute)
	tab.Expire(later)
	mustMerge(t, tab, mx2.create(hostBlock(99, later), later), later)
	tab.Expire(later.Add(2 * time.Second))
	wantDecidedScope(t, tab, hostAddr(99), later, ScopeMX)
}

func TestBudgetLimitsTotalOfSlowPeer(t *testing.T) {
	tab, _ := newTableWithBudget()
	now := t0.Add(5 * time.Minute)
	mx2 := &fakePeer{name: "mx2"}

	// One block every seven seconds stays below the rate.
	for i := range 40 {
		created := t0.Add(time.Duration(i) * 7 * time.Second)
		mustMerge(t, tab, mx2.create(hostBlock(i, now), created), now)
	}
	tab.Expire(now)

	wantEqual(t, "enforced blocks", len(tab.Prefixes(Query{Origin: "mx2"}, now)), 25)
}

// TestPeerBlockLimitAppliesToReinstatedBlocks merges blocks while an OriginClear entry voids them. When that entry
// stops applying, the budget must be applied before any of the blocks is enforced.
func TestPeerBlockLimitAppliesToReinstatedBlocks(t *testing.T) {
	const budget, burst, shortened = 10, 30, 25
	sink := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: sink, Budget: Budget{Minute: budget, Live: budget}})
	now := t0.Add(5 * time.Minute)
	mx2 := &fakePeer{name: "mx2"}
	mx3 := &fakePeer{name: "mx3"}

	// mx3 voids the entries of mx2.
	mustMerge(t, tab, mx3.create(Entry{Kind: OriginClear, Target: "mx2"}, now), now)
	for _, e := range createBurst(mx2, burst) {
		mustMerge(t, tab, e, now)
	}
	tab.Expire(now)
	wantEqual(t, "enforced void blocks", countEnforced(sink, now), 0)

	// Suspending mx3 reinstates the blocks. The second time, some of them were over the budget before.
	for range 2 {
		tab.Suspend("mx3", true, now)
		wantEqual(t, "enforced reinstated blocks", countEnforced(sink, now), budget)

		tab.Suspend("mx3", false, now)
		wantEqual(t, "enforced void blocks", countEnforced(sink, now), 0)

		now = now.Add(2 * time.Second)
		tab.Expire(now)
	}

	// mx2 shortens most of the blocks. Once they have expired, the remaining five fit into the budget.
	for i := range shortened {
		e := autoBlock(hostAddr(i), Dictionary, time.Second, now)
		mustMerge(t, tab, mx2.create(e, t0.Add(time.Second)), now)
	}
	now = now.Add(time.Minute)
	tab.Expire(now)
	tab.Suspend("mx3", true, now)
	wantEqual(t, "enforced remaining blocks", countEnforced(sink, now), burst-shortened)
}

func TestBudgetAdmitsSlowPeersBlocksAtOnce(t *testing.T) {
	tab, _ := newTableWithBudget()
	mx2 := &fakePeer{name: "mx2"}

	// One block every seven seconds stays below the rate, so none waits for a call of Expire.
	for i := range 20 {
		now := t0.Add(time.Duration(i) * 7 * time.Second)
		mustMerge(t, tab, mx2.create(hostBlock(i, now), now), now)
		wantDecidedScope(t, tab, hostAddr(i), now, ScopeMX)
	}
}

func TestUnblockReportsNoBlockOfSuspendedPeer(t *testing.T) {
	tab, _ := newTableWithBudget()
	mx2 := &fakePeer{name: "mx2"}
	mustMerge(t, tab, mx2.create(hostBlock(1, t0), t0), t0)
	tab.Suspend("mx2", true, t0)

	now := t0.Add(time.Minute)
	result := mustApply(t, tab, manualUnblock("198.51.0.0/24", now), now)
	wantEqual(t, "cancelled blocks", result.CancelledTotal, 0)
}

func TestBudgetIsRecomputedAfterClockIsSetBack(t *testing.T) {
	const due = 1_800_000_000
	b := budgetState{stale: true, nextRecompute: due}
	wantEqual(t, "needsRecompute a second early", b.needsRecompute(due-1), false)
	wantEqual(t, "needsRecompute an hour early", b.needsRecompute(due-3600), true)
}
