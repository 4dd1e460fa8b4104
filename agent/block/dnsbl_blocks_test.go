package block

import (
	"errors"
	"slices"
	"testing"
	"time"
)

// dnsblBlock returns a block that is based only on a listing on the given DNSBL.
func dnsblBlock(p string, list uint16, d time.Duration, at time.Time) Entry {
	e := autoBlock(p, DNSBL, d, at)
	e.List = list
	return e
}

// TestDNSBLBlockAppliesOnlyIfMTAUsesList covers DNSBL-only blocks from both this node and a peer.
func TestDNSBLBlockAppliesOnlyIfMTAUsesList(t *testing.T) {
	tab, s := newTable(t)
	now := t0
	drops := func(p string) bool { return s.scope(mustPrefix(p).Addr(), now) != ScopeNone }
	want := func(why string, first, second bool) {
		t.Helper()
		blocks := len(slices.DeleteFunc([]bool{first, second}, func(drops bool) bool { return !drops }))
		if drops("198.51.100.1") != first || drops("198.51.100.2") != second || tab.Count(now).Blocks != blocks || len(tab.Prefixes(Query{}, now)) != blocks || len(tab.Decide(mustPrefix("198.51.100.1"), now).Unenforced) > 0 {
			t.Errorf("%s: kernel %v, counts %+v", why, s.set, tab.Count(now))
		}
	}
	tab.SetRejectingLists([]uint16{3}, now)
	mustApply(t, tab, dnsblBlock("198.51.100.1", 3, time.Hour, now), now)
	mustMerge(t, tab, fromPeer(dnsblBlock("198.51.100.2", 300, time.Hour, now), "mx2", 1, now), now)
	want("the second list is not ours", true, false)
	tab.SetRejectingLists([]uint16{3, 300}, now)
	want("both are", true, true)
	tab.SetRejectingLists([]uint16{300}, now)
	want("only the second is", false, true)
	if l, _ := tab.List(Query{All: true}, now); len(l) != 2 || l[0].Effective == l[1].Effective {
		t.Errorf("%+v", l)
	}

	// After a restart, nothing is written to the kernel before the resync, and the resync changes nothing.
	next := New(Options{Origin: "mx1", Sink: s})
	for _, e := range tab.Drain() {
		b, err := e.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		var read Entry
		if err := read.UnmarshalBinary(b); err != nil || read != e {
			t.Fatalf("%+v became %+v, %v", e, read, err)
		}
		if _, err := next.Load(read); err != nil {
			t.Fatal(err)
		}
	}
	s.ops = nil
	next.SetRejectingLists([]uint16{300}, now)
	if n, err := resync(next, s.all(), now, true); n != 0 || err != nil || len(s.ops) > 0 {
		t.Errorf("a restart changes %d prefixes: %v, %v", n, s.ops, err)
	}
	tab = next
	want("after a restart", false, true)

	// An operator's unblock also overrides DNSBL-only blocks.
	mustApply(t, tab, Entry{Prefix: mustPrefix("198.51.100.2"), Kind: Clear, Until: now.Add(time.Hour)}, now)
	want("it was unblocked", false, false)
	var held *HeldError
	if _, err := tab.Apply(dnsblBlock("198.51.100.2", 300, time.Hour, now), now); !errors.As(err, &held) {
		t.Errorf("Apply during the grace period returned %v", err)
	}
}

// TestDNSBLBlockIsIndependentOfOtherBlocks checks that a DNSBL-only block continues the previous block for the same
// list and changes no other block.
func TestDNSBLBlockIsIndependentOfOtherBlocks(t *testing.T) {
	tab, s := newTable(t)
	const p = "198.51.100.1"
	tab.SetRejectingLists([]uint16{3, 4}, t0)
	mustApply(t, tab, dnsblBlock(p, 3, 4*time.Hour, t0), t0)
	mustApply(t, tab, dnsblBlock(p, 4, 3*time.Hour, t0), t0)
	mustApply(t, tab, autoBlock(p, AuthBrute, 30*time.Minute, t0), t0)
	now := t0.Add(time.Minute)
	e := dnsblBlock(p, 3, time.Hour, now)
	e.Hits = 100_000
	r := mustApply(t, tab, e, now)
	if e := r.Entry; !r.Already || !e.Since.Equal(t0) || !e.Until.Equal(now.Add(time.Hour)) || e.Scope != ScopeMX || e.List != 3 || e.Hits != 1<<16-1 || e.Seq != 3 {
		t.Errorf("%+v", r)
	}
	if epoch, seq := tab.LastListSeq(); seq != 3 || tab.LogLen("mx1", epoch) != 2 {
		t.Errorf("%d sequence numbers assigned, %d in use", seq, tab.LogLen("mx1", epoch))
	}
	if _, seq := tab.LastSeq(); seq != 1 {
		t.Errorf("the regular log has %d sequence numbers", seq)
	}
	for _, step := range []struct {
		at    time.Duration
		scope Scope
		left  int
	}{{31 * time.Minute, ScopeMX, 2}, {2 * time.Hour, ScopeMX, 1}, {3*time.Hour + time.Minute, ScopeNone, 0}} {
		now = t0.Add(step.at)
		tab.Expire(now)
		if got := s.scope(mustPrefix(p).Addr(), now); got != step.scope || tab.Count(now).Entries != step.left {
			t.Errorf("after %s: %s and %d entries, want %s and %d", step.at, got, tab.Count(now).Entries, step.scope, step.left)
		}
	}

	// Only an automatic block that is not local may set List.
	for name, e := range map[string]Entry{
		"by hand": {Prefix: mustPrefix(p), Kind: Block, Cause: Manual, Scope: ScopeAll, List: 3}, "an allow": {Prefix: mustPrefix(p), Kind: Allow, Cause: Manual, List: 3},
	} {
		if _, err := tab.Apply(e, now); !errors.Is(err, errMalformedEntry) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := tab.ApplyLocal(dnsblBlock(p, 3, time.Hour, now), now); !errors.Is(err, errMalformedEntry) {
		t.Errorf("local: %v", err)
	}
	e = fromPeer(dnsblBlock(p, 3, time.Hour, now), "mx2", 1, now)
	e.Epoch = 7
	if _, err := tab.Merge(e, now); !errors.Is(err, errMalformedEntry) {
		t.Errorf("Merge of a DNSBL-only block in a regular epoch returned %v", err)
	}
}

func TestRenumberKeepsDNSBLBlocksInSeparateLog(t *testing.T) {
	tab, _ := newTable(t)
	mustApply(t, tab, dnsblBlock("198.51.100.1", 3, time.Hour, t0), t0)
	mustApply(t, tab, autoBlock("198.51.100.1", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, dnsblBlock("198.51.100.2", 3, time.Hour, t0), t0)
	if moved := tab.Renumber(9, func(LogInfo) uint64 { return 0 }); len(moved) != 3 {
		t.Errorf("moved %+v", moved)
	}
	if tab.LogLen("mx1", 9) != 1 || tab.LogLen("mx1", ListEpoch(9)) != 2 || len(tab.Logs()) != 2 {
		t.Errorf("%+v", tab.Logs())
	}
}

func TestWatchersHoldDNSBLBlockForThreeHours(t *testing.T) {
	table, _ := newTable(t)
	table.SetRejectingLists([]uint16{3}, t0)
	mustApply(t, table, dnsblBlock("198.51.100.1", 3, 72*time.Hour, t0), t0)

	watchedExpiries := func(now time.Time) (list []time.Time) {
		changes, _, _ := table.Watch("", 100, now)
		for _, c := range changes {
			if c.What == WatchBlock {
				list = append(list, c.Entry.Until)
			}
		}
		return list
	}

	end := t0.Add(3 * time.Hour)
	if got := watchedExpiries(t0); len(got) != 1 || !got[0].Equal(end) {
		t.Errorf("a watcher receives blocks until %v, want one until %v", got, end)
	}
	if got := watchedExpiries(end); len(got) > 0 {
		t.Errorf("after three hours, a watcher receives blocks until %v, want none", got)
	}
	if !table.Blocks(mustPrefix("198.51.100.1"), ScopeMX, end) {
		t.Error("the block has ended on this node after three hours, want it to last")
	}
}
