package block

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func hostAddr(i int) string { return fmt.Sprintf("198.51.%d.%d", i/250, 1+i%250) }

// fromPeer returns e as if the given peer had created it at the given time.
func fromPeer(e Entry, origin string, seq uint64, at time.Time) Entry {
	e.Origin, e.Seq, e.Stamp, e.Since = origin, seq, StampAt(at)+Stamp(seq), at
	e.setEpoch(7)
	return e
}

func mustMerge(t *testing.T, tab *Table, e Entry, now time.Time) {
	t.Helper()
	if _, err := tab.Merge(e, now); err != nil {
		t.Fatalf("merge %s %s of %s: %v", e.Kind, e.Prefix, e.Origin, err)
	}
}

// dumpLogs returns all entries in the replication logs as text, whether or not they are enforced.
func dumpLogs(tab *Table) string {
	var list []string
	for _, l := range tab.Logs() {
		if l.Live > 0 {
			list = append(list, fmt.Sprintf("%s/%d live %d top %d", l.Origin, l.Epoch, l.Live, l.Top))
		}
		tab.Log(l.Origin, l.Epoch, 1, math.MaxUint64, func(e *Entry) bool {
			list = append(list, fmt.Sprintf("%+v", *e))
			return true
		})
	}
	return strings.Join(list, "\n")
}

// TestReplicatedStateConvergesInAnyMergeOrder checks that merging is commutative, associative and idempotent for the
// whole state, including logs and clocks.
func TestReplicatedStateConvergesInAnyMergeOrder(t *testing.T) {
	origins := []string{"mx1", "mx2", "mx3"}
	rapid.Check(t, func(t *rapid.T) {
		now := t0.Add(10 * time.Minute)
		var list []Entry
		for range rapid.IntRange(1, 30).Draw(t, "n") {
			e := drawEntry(t, t0)
			if e.Kind == Block && e.Automatic() && e.Prefix.Addr().Is4() && e.Prefix.Bits() < 24 || e.Prefix.Bits() < 48 && e.Prefix.Addr().Is6() {
				e.Prefix = netip.MustParsePrefix("198.51.100.1/32")
			}
			if rapid.IntRange(0, 9).Draw(t, "clears an origin") == 0 {
				e = Entry{Kind: OriginClear, Target: rapid.SampledFrom(origins).Draw(t, "target"), Since: t0}
			}
			e.Origin = rapid.SampledFrom(origins).Draw(t, "origin")
			e.setEpoch(uint64(rapid.IntRange(0, 1).Draw(t, "epoch")))
			e.Stamp = StampAt(t0.Add(time.Duration(rapid.IntRange(0, 5).Draw(t, "stamp")) * time.Minute))
			if rapid.IntRange(0, 9).Draw(t, "ahead") == 0 {
				e.Stamp = StampAt(now.Add(time.Duration(rapid.IntRange(2, 5).Draw(t, "by")) * time.Minute))
			}
			e.Seq = uint64(len(list) + 1)
			list = append(list, e)
		}
		a := New(Options{Origin: "me", Budget: Budget{3, 5}})
		b := New(Options{Origin: "me", Budget: Budget{3, 5}})
		for _, e := range list {
			_, _ = a.Merge(e, now)
		}
		other := slices.Concat(list, list[:len(list)/2])
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 1))
		r.Shuffle(len(other), func(i, j int) { other[i], other[j] = other[j], other[i] })
		for _, e := range other {
			_, _ = b.Merge(e, now)
		}
		for _, at := range []time.Time{now, now.Add(6 * time.Minute)} {
			for range 3 { // repeat so that throttled budget recomputations finish
				a.Expire(at)
				b.Expire(at)
				at = at.Add(time.Second)
			}
			if x, y := dumpLogs(a), dumpLogs(b); x != y {
				t.Fatalf("first merge order:\n%s\nsecond merge order:\n%s", x, y)
			}
			for _, p := range probeAddrs {
				x := a.Decide(mustPrefix(p), at)
				y := b.Decide(mustPrefix(p), at)
				if x.Drop != y.Drop || x.Scope != y.Scope || x.Rule != y.Rule || !x.Until.Equal(y.Until) {
					t.Fatalf("%s: decisions differ: %+v and %+v", p, x, y)
				}
			}
			for i := range a.origins.origins {
				o := a.origins.origins[i]
				n := 0
				for _, rec := range a.records.fromOrigin(uint16(i)) {
					if a.origins.budgetFor(rec) != nil {
						n++
					}
				}
				if n != o.budget.blockCount {
					t.Fatalf("%s: %d blocks, counted as %d", o.name, n, o.budget.blockCount)
				}
			}
		}
	})
}

func TestBudgetLimitsEnforcedPeerBlocks(t *testing.T) {
	s := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: s, Budget: Budget{Minute: 10, Live: 25}})
	now := t0.Add(time.Second)
	enforced := func() (n int) {
		for i := range 100 {
			if s.scope(netip.MustParseAddr(hostAddr(i)), now) != ScopeNone {
				n++
			}
		}
		return n
	}
	// Thirty blocks with nearly the same timestamp arrive, newest first. Ten are enforced at once, and the rest follow
	// as the budget allows, oldest first.
	for i := 29; i >= 0; i-- {
		mustMerge(t, tab, fromPeer(autoBlock(hostAddr(i), Dictionary, time.Hour, now), "mx2", uint64(i+1), t0), now)
		if n := enforced(); n > 10 {
			t.Fatalf("%d enforced", n)
		}
	}
	for _, c := range []struct {
		after time.Duration
		want  int
	}{{time.Second, 10}, {31 * time.Second, 15}, {61 * time.Second, 20}, {5 * time.Minute, 25}} {
		now = t0.Add(c.after)
		tab.Expire(now)
		for i := range 30 {
			if got := tab.Decide(mustPrefix(hostAddr(i)), now).Drop; got != (i < c.want) {
				t.Errorf("%s after %s: drop %v", hostAddr(i), c.after, got)
			}
		}
		if n := tab.OverBudget("mx2"); n != 30-c.want || enforced() != c.want {
			t.Errorf("%d deferred and %d enforced after %s, want %d enforced", n, enforced(), c.after, c.want)
		}
	}
	// Each origin has its own budget. Manual blocks and unblocks are not limited.
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(50), Dictionary, time.Hour, now), "mx3", 1, t0), now)
	mustMerge(t, tab, fromPeer(manualBlock(hostAddr(51), now.Add(time.Hour)), "mx2", 31, t0), now)
	mustMerge(t, tab, fromPeer(Entry{Prefix: mustPrefix(hostAddr(0)), Kind: Clear, Until: now}, "mx2", 32, t0), now)
	for h, want := range map[string]bool{hostAddr(50): true, hostAddr(51): true, hostAddr(0): false} {
		if tab.Decide(mustPrefix(h), now).Drop != want {
			t.Errorf("%s: drop %v", h, !want)
		}
	}
	// Ten blocks a minute are enforced, up to 25 in total.
	for i := range 40 {
		mustMerge(t, tab, fromPeer(autoBlock(hostAddr(100+i), Dictionary, time.Hour, now), "mx4", uint64(i+1), t0.Add(time.Duration(i)*7*time.Second)), now)
	}
	tab.Expire(now)
	n := 0
	for i := range 40 {
		if tab.Decide(mustPrefix(hostAddr(100+i)), now).Drop {
			n++
		}
	}
	if n != 25 {
		t.Errorf("%d of 40 enforced, want 25", n)
	}
	// Expired blocks free up the budget for new ones.
	later := now.Add(61 * time.Minute)
	tab.Expire(later)
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(99), Dictionary, 2*time.Hour, later), "mx2", 99, later), later)
	tab.Expire(later.Add(2 * time.Second))
	if !tab.Decide(mustPrefix(hostAddr(99)), later).Drop {
		t.Error("a new block is not enforced after the others expired")
	}
}

// TestPeerBlockLimitAppliesToReinstatedBlocks merges blocks while an OriginClear entry voids them. When that entry
// stops applying, the budget must be applied before any of the blocks is enforced.
func TestPeerBlockLimitAppliesToReinstatedBlocks(t *testing.T) {
	s := newFakeSink()
	tab := New(Options{Origin: "mx1", Sink: s, Budget: Budget{Minute: 10, Live: 10}})
	now := t0.Add(5 * time.Minute)
	mustMerge(t, tab, fromPeer(Entry{Kind: OriginClear, Target: "mx2"}, "mx3", 1, now), now)
	for i := range 30 {
		mustMerge(t, tab, fromPeer(autoBlock(hostAddr(i), Dictionary, time.Hour, now), "mx2", uint64(i+1), t0), now)
	}
	tab.Expire(now)
	enforced := func() (n int) {
		for i := range 30 {
			if s.scope(netip.MustParseAddr(hostAddr(i)), now) != ScopeNone {
				n++
			}
		}
		return n
	}
	if n := enforced(); n != 0 {
		t.Errorf("%d enforced though they are void", n)
	}
	for range 2 { // the second time, some blocks were over the budget before
		tab.Suspend("mx3", true, now)
		if n := enforced(); n != 10 {
			t.Errorf("%d enforced, want 10", n)
		}
		tab.Suspend("mx3", false, now)
		if n := enforced(); n != 0 {
			t.Errorf("%d enforced though they are void", n)
		}
		now = now.Add(2 * time.Second)
		tab.Expire(now)
	}
	// Once 25 of the blocks have expired, the remaining five fit into the budget.
	for i := range 25 {
		mustMerge(t, tab, fromPeer(autoBlock(hostAddr(i), Dictionary, time.Second, now), "mx2", uint64(100+i), t0.Add(time.Second)), now)
	}
	now = now.Add(time.Minute)
	tab.Expire(now)
	tab.Suspend("mx3", true, now)
	if n := enforced(); n != 5 {
		t.Errorf("%d enforced, want 5", n)
	}
}

func TestSuspendAndOriginClearDisablePeerEntries(t *testing.T) {
	tab, s := newTable(t)
	now := t0.Add(time.Minute)
	drops := func(h string) bool {
		t.Helper()
		d := tab.Decide(mustPrefix(h), now).Drop
		if k := s.scope(netip.MustParseAddr(h), now) != ScopeNone; k != d {
			t.Errorf("%s: decision %v, kernel %v", h, d, k)
		}
		return d
	}
	mustApply(t, tab, manualBlock(hostAddr(1), time.Time{}), t0)
	mustApply(t, tab, manualBlock(hostAddr(2), time.Time{}), t0)
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(3), Dictionary, time.Hour, now), "mx2", 1, t0), now)
	mustMerge(t, tab, fromPeer(Entry{Prefix: mustPrefix(hostAddr(1)), Kind: Clear, Until: now.Add(time.Hour)}, "mx2", 2, now), now)
	mustMerge(t, tab, fromPeer(Entry{Prefix: mustPrefix(hostAddr(2)), Kind: Allow, Cause: Manual}, "mx2", 3, now), now)
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(4), Dictionary, time.Hour, now), "mx3", 1, t0), now)
	is := func(want ...bool) {
		t.Helper()
		for i, w := range want {
			if got := drops(hostAddr(i + 1)); got != w {
				t.Errorf("%s: drop %v, want %v", hostAddr(i+1), got, w)
			}
		}
	}
	before := dumpLogs(tab)
	is(false, false, true, true)
	tab.Suspend("mx2", true, now)
	is(true, true, false, true)
	if got := tab.Suspended(); !slices.Equal(got, []string{"mx2"}) || dumpLogs(tab) != before {
		t.Errorf("suspended %q; the state changed: %v", got, dumpLogs(tab) != before)
	}
	tab.Suspend("mx2", false, now)
	is(false, false, true, true)
	// ClearOrigin voids the existing entries of mx2, but not its later ones.
	if _, err := tab.ClearOrigin("mx2", now); err != nil {
		t.Fatal(err)
	}
	is(true, true, false, true)
	later := now.Add(time.Second)
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(3), Dictionary, time.Hour, now), "mx2", 4, later), later)
	is(true, true, true, true)
	// An OriginClear entry from a suspended node has no effect.
	c := fromPeer(Entry{Kind: OriginClear, Target: "mx3"}, "mx2", 5, later)
	mustMerge(t, tab, c, later)
	is(true, true, true, false)
	tab.Suspend("mx2", true, later)
	is(true, true, false, true)
}

func TestEntriesWithFutureTimestampsAreDeferred(t *testing.T) {
	tab, _ := newTable(t)
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(1), Dictionary, time.Hour, t0), "mx2", 1, t0), t0)
	ahead := t0.Add(10 * time.Minute)
	mustMerge(t, tab, fromPeer(Entry{Prefix: mustPrefix(hostAddr(1)), Kind: Clear, Until: ahead}, "mx2", 2, ahead), t0)
	mustMerge(t, tab, fromPeer(autoBlock(hostAddr(1), AuthBrute, 3*time.Hour, ahead), "mx2", 3, ahead), t0)
	if d := tab.Decide(mustPrefix(hostAddr(1)), t0); !d.Drop || d.Scope != ScopeMX {
		t.Errorf("decision before the entries' timestamp: %+v", d)
	}
	if r := mustApply(t, tab, autoBlock(hostAddr(2), Dictionary, time.Hour, t0), t0); r.Entry.Stamp.Time().After(t0.Add(time.Second)) {
		t.Errorf("the clock advanced to a future timestamp: %s", r.Entry.Stamp.Time())
	}
	// The entries remain deferred after a restart.
	next := New(Options{Origin: "mx1"})
	for _, e := range tab.Drain() {
		if _, err := next.Load(e); err != nil {
			t.Fatal(err)
		}
	}
	for _, tab := range []*Table{tab, next} {
		tab.Expire(t0)
		if tab.Decide(mustPrefix(hostAddr(1)), t0).Scope == ScopeAll {
			t.Error("a future-dated block is enforced too early")
		}
		// Advance in small steps, so that the wall clock stays trusted.
		for d := time.Duration(0); d < 20*time.Minute; d += time.Second {
			tab.Expire(t0.Add(d))
		}
		if d := tab.Decide(mustPrefix(hostAddr(1)), t0.Add(20*time.Minute)); !d.Drop || d.Scope != ScopeAll {
			t.Errorf("decision after the entries' timestamp: %+v", d)
		}
	}
}

func TestRenumberMovesEntriesToNewEpoch(t *testing.T) {
	tab := New(Options{Origin: "mx1", Epoch: 5})
	for i := range 4 {
		mustApply(t, tab, autoBlock(hostAddr(i), Dictionary, time.Hour, t0), t0)
	}
	if _, err := tab.ClearOrigin("mx9", t0); err != nil {
		t.Fatal(err)
	}
	moved := tab.Renumber(6, func(LogInfo) uint64 { return 2 })
	if len(moved) != 3 || moved[0].Epoch != 6 || moved[0].Seq != 1 || moved[2].Kind != OriginClear {
		t.Fatalf("moved %+v", moved)
	}
	if e, n := tab.LastSeq(); e != 6 || n != 3 || tab.LogLen("mx1", 5) != 2 || tab.LogLen("mx1", 6) != 3 {
		t.Errorf("epoch %d at %d, live %d and %d", e, n, tab.LogLen("mx1", 5), tab.LogLen("mx1", 6))
	}
	// A peer that has the old entries replaces them with the renumbered ones.
	other := New(Options{Origin: "mx2"})
	tab2 := New(Options{Origin: "mx1", Epoch: 5})
	for i := range 4 {
		mustMerge(t, other, mustApply(t, tab2, autoBlock(hostAddr(i), Dictionary, time.Hour, t0), t0).Entry, t0)
	}
	for _, e := range moved {
		if ok, err := other.Merge(e, t0); !ok || err != nil {
			t.Errorf("%+v: %v, %v", e, ok, err)
		}
	}
}

func TestSeqIndexMatchesMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var l seqIndex
		want := map[uint64]uint32{}
		for range rapid.IntRange(0, 400).Draw(t, "n") {
			seq := rapid.Uint64Range(1, 5000).Draw(t, "seq")
			i := rapid.Uint32Range(1, 3).Draw(t, "node")
			if rapid.Bool().Draw(t, "put") {
				l.put(seq, i)
				want[seq] = i
			} else {
				l.remove(seq, i)
				if want[seq] == i {
					delete(want, seq)
				}
			}
		}
		from := rapid.Uint64Range(0, 5000).Draw(t, "from")
		to := rapid.Uint64Range(0, 6000).Draw(t, "to")
		last := uint64(0)
		n := 0
		for seq, i := range l.between(from, to) {
			if seq <= last || seq < from || seq > to || want[seq] != i {
				t.Fatalf("%d: record %d, want %d", seq, i, want[seq])
			}
			last = seq
			n++
		}
		for seq := range want {
			if seq >= from && seq <= to {
				n--
			}
		}
		if n != 0 || l.count != len(want) {
			t.Fatalf("%d extra sequence numbers; live %d, want %d", n, l.count, len(want))
		}
	})
}

func TestMaxManualDoesNotLimitAutomaticBlocks(t *testing.T) {
	tab, _ := newTable(t)
	tab.store.manualRuleCount = MaxManual
	if _, err := tab.Apply(manualBlock(hostAddr(1), time.Time{}), t0); err == nil || !strings.Contains(err.Error(), "manual") {
		t.Errorf("%v", err)
	}
	mustApply(t, tab, Entry{Prefix: mustPrefix(hostAddr(1)), Kind: Clear, Until: t0.Add(time.Hour)}, t0) // an unblock is always accepted
	mustApply(t, tab, autoBlock(hostAddr(2), Dictionary, time.Hour, t0), t0)
}
