package block

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A restarted node sends its entries again. Its old unblocks must not reset scores a second time.
func TestRenumberedOrderIsStoredButNotNew(t *testing.T) {
	p := mustPrefix("198.51.100.1")
	for _, e := range []Entry{
		{Kind: Clear, Prefix: p},
		{Kind: Block, Prefix: p, Cause: Manual, Scope: ScopeAll},
		{Kind: OriginClear, Target: "mx3"},
	} {
		t.Run(e.Kind.String(), func(t *testing.T) {
			const firstEpoch, secondEpoch = 5, 6
			table, _ := newTable(t)
			e = createdBy(e, "mx2", t0)
			e.Seq = 1
			e.Until = t0.Add(time.Hour)

			e.Epoch = firstEpoch
			isNew, err := table.Merge(e, t0)
			wantError(t, "Merge in the first epoch", err, nil)
			wantEqual(t, "whether the entry is new in the first epoch", isNew, true)

			e.Epoch = secondEpoch
			isNew, err = table.Merge(e, t0)
			wantError(t, "Merge in the second epoch", err, nil)
			wantEqual(t, "whether the entry is new in the second epoch", isNew, false)

			hasEntry := func(l LogInfo) bool { return l.Epoch == secondEpoch && l.Top == e.Seq }
			if logs := table.Logs(); !slices.ContainsFunc(logs, hasEntry) {
				t.Errorf("the logs are %+v, want the entry in epoch %d", logs, secondEpoch)
			}
		})
	}
}

// randomPeerEntry returns an entry of one of two peers for one of a few overlapping prefixes.
func randomPeerEntry(rng *rand.Rand, seq uint64) Entry {
	prefixes := []string{
		"198.51.100.1", "198.51.100.2", "198.51.100.0/24", "203.0.113.9",
		"2001:db8:1::/64", "2001:db8:1:1::/64", "2001:db8::/32",
	}
	kinds := []Kind{Block, Block, Block, Allow, Clear, Disallow}

	created := t0.Add(time.Duration(rng.IntN(100)) * time.Second)
	origin := []string{"mx2", "mx3"}[rng.IntN(2)]
	e := createdBy(Entry{Epoch: 5, Seq: seq, Until: created.Add(time.Hour)}, origin, created)

	if rng.IntN(20) == 0 {
		e.Kind = OriginClear
		e.Target = "mx3"
		return e
	}

	e.Prefix = mustPrefix(prefixes[rng.IntN(len(prefixes))])
	e.Kind = kinds[rng.IntN(len(kinds))]
	if e.Kind == Block {
		e.Cause = []Cause{Dictionary, Manual}[rng.IntN(2)]
		e.Scope = ScopeMX
	}
	return e
}

// TestMergeAllMatchesRepeatedMerge compares the results, the Sink, the counts and the persisted entries.
func TestMergeAllMatchesRepeatedMerge(t *testing.T) {
	type result struct {
		IsNew bool
		Err   string
	}
	rng := rand.New(rand.NewPCG(17, 7))
	now := t0.Add(time.Minute)

	for round := range 200 {
		entries := make([]Entry, 3*mergeBatchSize/2) // more than one batch
		for i := range entries {
			entries[i] = randomPeerEntry(rng, uint64(i+1))
		}

		single, singleSink := newTable(t)
		var want []result
		for _, e := range entries {
			isNew, err := single.Merge(e, now)
			want = append(want, result{isNew, fmt.Sprint(err)})
		}

		batch, batchSink := newTable(t)
		var got []result
		batch.MergeAll(entries, now, func(i int, isNew bool, err error) {
			if i != len(got) {
				t.Fatalf("round %d: MergeAll reports entry %d, want entry %d next", round, i, len(got))
			}
			got = append(got, result{isNew, fmt.Sprint(err)})
		})

		if !slices.Equal(got, want) {
			wantEqual(t, "results of MergeAll", got, want)
		}
		wantEqual(t, "rules after MergeAll", batchSink.set, singleSink.set)
		wantEqual(t, "counts after MergeAll", batch.Count(now), single.Count(now))

		gotSaved, wantSaved := batch.Drain(), single.Drain()
		if len(gotSaved) == 0 {
			t.Error("Drain after MergeAll is empty, want at least one entry")
		}
		if !slices.Equal(gotSaved, wantSaved) {
			t.Errorf("Drain after MergeAll = %v, want %v", gotSaved, wantSaved)
		}

		for _, name := range []string{"mx2", "mx3"} {
			gotLifted, _ := batch.UnblockedBy(name)
			wantLifted, _ := single.UnblockedBy(name)
			wantEqual(t, "blocks lifted by "+name, gotLifted, wantLifted)
		}
		if t.Failed() {
			t.Fatalf("MergeAll differs from Merge in round %d", round)
		}
	}
}

// drawStamp returns one of a few timestamps between two numbers of minutes after base, so that ties are common.
func drawStamp(t *rapid.T, base time.Time, minMinutes, maxMinutes int) Stamp {
	minutes := rapid.IntRange(minMinutes, maxMinutes).Draw(t, "minutes of the timestamp")
	return StampAt(base.Add(time.Duration(minutes) * time.Minute))
}

// drawRarely returns true in about one of ten cases.
func drawRarely(t *rapid.T, label string) bool { return rapid.IntRange(0, 9).Draw(t, label) == 0 }

// drawShuffled returns the concatenation of the lists in random order.
func drawShuffled(t *rapid.T, lists ...[]Entry) []Entry {
	return rapid.Permutation(slices.Concat(lists...)).Draw(t, "order")
}

// wantSameDecisions checks that two tables treat all probe addresses alike.
func wantSameDecisions(t *rapid.T, first, second *Table, now time.Time) {
	t.Helper()
	effect := func(d Decision) Decision { return Decision{Drop: d.Drop, Scope: d.Scope, Until: d.Until, Rule: d.Rule} }

	for _, addr := range probeAddrs {
		want := first.Decide(mustPrefix(addr), now)
		got := second.Decide(mustPrefix(addr), now)
		if effect(got) != effect(want) {
			t.Fatalf("Decide(%s) = %+v in the second table, want %+v as in the first", addr, got, want)
		}
	}
}

func TestMergeIsCommutativeAndIdempotent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var entries []Entry
		for i := range rapid.IntRange(1, 20).Draw(t, "n") {
			e := drawEntry(t, t0)
			if e.Automatic() {
				e.Prefix = mustPrefix("198.51.100.1")
			}
			e.Origin = rapid.SampledFrom([]string{"mx1", "mx2", "mx3"}).Draw(t, "origin")
			e.Stamp = drawStamp(t, t0, 0, 5)
			e.Seq = uint64(i)
			e.setEpoch(0)
			entries = append(entries, e)
		}
		now := t0.Add(10 * time.Minute)

		// drawEntry uses the DNSBLs 1 to 3, so one of them does not apply.
		inOrder := New(Options{Origin: "me"})
		inOrder.SetRejectingLists([]uint16{1, 2}, t0)
		for _, e := range entries {
			mustMerge(t, inOrder, e, now)
		}

		// The second table receives each entry twice, and learns of its DNSBLs last.
		shuffled := New(Options{Origin: "me"})
		for _, e := range drawShuffled(t, entries, entries) {
			mustMerge(t, shuffled, e, now)
		}
		shuffled.SetRejectingLists([]uint16{1, 2}, t0)

		wantSameDecisions(t, inOrder, shuffled, t0)
	})
}

// dumpLogs returns all entries in the replication logs as lines of text, whether or not they are enforced.
func dumpLogs(tab *Table) (lines []string) {
	for _, log := range tab.Logs() {
		if log.Live > 0 {
			lines = append(lines, fmt.Sprintf("%s/%d live %d top %d", log.Origin, log.Epoch, log.Live, log.Top))
		}
		tab.Log(log.Origin, log.Epoch, 1, math.MaxUint64, func(e *Entry) bool {
			lines = append(lines, fmt.Sprintf("%+v", *e))
			return true
		})
	}
	return lines
}

// drawPeerEntry generates a valid entry of one of three peers. A few are OriginClear entries, or are dated after now.
func drawPeerEntry(t *rapid.T, now time.Time) Entry {
	origins := rapid.SampledFrom([]string{"mx1", "mx2", "mx3"})

	e := drawEntry(t, t0)
	isWideIPv6 := e.Prefix.Addr().Is6() && e.Prefix.Bits() < MinAutoBits6
	if isWideIPv6 || checkWidth(e.Prefix, e.Automatic()) != nil {
		e.Prefix = mustPrefix("198.51.100.1")
	}
	if drawRarely(t, "clears an origin") {
		e = Entry{Kind: OriginClear, Target: origins.Draw(t, "target"), Since: t0}
	}

	e.Origin = origins.Draw(t, "origin")
	epoch := rapid.Uint64Range(0, 1).Draw(t, "epoch")
	e.setEpoch(epoch)
	e.Stamp = drawStamp(t, t0, 0, 5)
	if drawRarely(t, "ahead") {
		e.Stamp = drawStamp(t, now, 2, 5)
	}
	return e
}

// TestReplicatedStateConvergesInAnyMergeOrder checks that merging is commutative, associative and idempotent for the
// whole state, including logs and clocks.
func TestReplicatedStateConvergesInAnyMergeOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		now := t0.Add(10 * time.Minute)
		entries := make([]Entry, rapid.IntRange(1, 30).Draw(t, "n"))
		for i := range entries {
			entries[i] = drawPeerEntry(t, now)
			entries[i].Seq = uint64(i + 1)
		}

		// The second table receives the entries in another order, and half of them twice.
		opts := Options{Origin: "me", Budget: Budget{Minute: 3, Live: 5}}
		inOrder, shuffled := New(opts), New(opts)
		for _, e := range entries {
			_, _ = inOrder.Merge(e, now)
		}
		for _, e := range drawShuffled(t, entries, entries[:len(entries)/2]) {
			_, _ = shuffled.Merge(e, now)
		}

		// Compare before and after the future-dated entries take effect.
		for _, at := range []time.Time{now, now.Add(6 * time.Minute)} {
			for range 3 { // repeat so that throttled budget recomputations finish
				inOrder.Expire(at)
				shuffled.Expire(at)
				at = at.Add(time.Second)
			}

			wantEqual(t, "logs after merging in another order", dumpLogs(shuffled), dumpLogs(inOrder))
			wantSameDecisions(t, inOrder, shuffled, at)
			for id, origin := range inOrder.origins.origins {
				stored := inOrder.records.budgetedBlocks(uint16(id))
				wantEqual(t, "blocks in the budget of "+origin.name, origin.budget.blockCount, len(stored))
			}
		}
	})
}

func TestUnblockFromPeerSurvivesRestart(t *testing.T) {
	tab, _ := newTable(t)
	mx2 := fakePeer{name: "mx2"}
	later := t0.Add(time.Minute)
	mustApply(t, tab, manualBlock(hostAddr(1), forever), t0)
	mustMerge(t, tab, mx2.create(manualUnblock(hostAddr(1), later), later), later)

	restarted := New(Options{Origin: "mx1"})
	mustLoad(t, restarted, tab.Drain()...)
	wantDecidedScope(t, restarted, hostAddr(1), later, ScopeNone)
}

func TestUnblockCancelsBlockOfPeerWithFastClock(t *testing.T) {
	tab, sink := newTable(t)
	mx2 := fakePeer{name: "mx2"}
	mustMerge(t, tab, mx2.create(manualBlock(hostAddr(1), forever), t0.Add(20*time.Second)), t0)
	wantKernelScope(t, sink, hostAddr(1), t0, ScopeAll)

	mustApply(t, tab, manualUnblock(hostAddr(1), noGracePeriod), t0)
	wantKernelScope(t, sink, hostAddr(1), t0, ScopeNone)
}
