package block

import (
	"math"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// These are the IDs of two DNSBLs.
const listA, listB = 3, 300

// dnsblBlock returns a block that is based only on a listing on the given DNSBL.
func dnsblBlock(p string, list uint16, d time.Duration, at time.Time) Entry {
	e := autoBlock(p, DNSBL, d, at)
	e.List = list
	return e
}

// TestDNSBLBlockAppliesOnlyIfMTAUsesList covers DNSBL-only blocks from both this node and a peer.
func TestDNSBLBlockAppliesOnlyIfMTAUsesList(t *testing.T) {
	const own, peers = "198.51.100.1", "198.51.100.2"
	const ownList, peersList = listA, listB
	tab, sink := newTable(t)
	wantBlocked := func(want ...string) {
		t.Helper()

		var wantPrefixes []netip.Prefix
		for _, addr := range []string{own, peers} {
			scope := ScopeNone
			if slices.Contains(want, addr) {
				scope = ScopeMX
				wantPrefixes = append(wantPrefixes, mustPrefix(addr))
			}
			wantKernelScope(t, sink, addr, t0, scope)
			wantEqual(t, "Decision.Unenforced", tab.Decide(mustPrefix(addr), t0).Unenforced, "")
		}
		wantEqual(t, "Prefixes", tab.Prefixes(Query{}, t0), wantPrefixes)
		wantEqual(t, "Counts.Blocks", tab.Count(t0).Blocks, len(want))
	}

	// Each block is enforced while the MTA rejects mail by its list.
	tab.SetRejectingLists([]uint16{ownList}, t0)
	mustApply(t, tab, dnsblBlock(own, ownList, time.Hour, t0), t0)
	peerBlock := dnsblBlock(peers, peersList, time.Hour, t0)
	mustMerge(t, tab, fromPeer(peerBlock, "mx2", 1, t0), t0)
	wantBlocked(own)
	wantEqual(t, "HasBlocksForList for a block that is not enforced", tab.HasBlocksForList(peersList), true)

	tab.SetRejectingLists([]uint16{ownList, peersList}, t0)
	wantBlocked(own, peers)

	tab.SetRejectingLists([]uint16{peersList}, t0)
	wantBlocked(peers)
	rows, _ := tab.List(Query{All: true}, t0)
	if len(rows) != 2 || rows[0].Effective == rows[1].Effective {
		t.Errorf("List = %+v, want one effective and one ineffective block", rows)
	}

	// After a restart, nothing is written to the kernel before the resync, and the resync changes nothing.
	saved := tab.Drain()
	tab = New(Options{Origin: "mx1", Sink: sink})
	for _, e := range saved {
		mustLoad(t, tab, mustRoundTrip(t, e))
	}
	sink.ops = nil
	tab.SetRejectingLists([]uint16{peersList}, t0)
	changes := mustResync(t, tab, sink, t0)
	wantEqual(t, "changes by the resync", changes, 0)
	wantEqual(t, "changes to the Sink after a restart", sink.ops, nil)
	wantBlocked(peers)

	// An operator's unblock also overrides DNSBL-only blocks.
	mustApply(t, tab, manualUnblock(peers, t0.Add(time.Hour)), t0)
	wantBlocked()
	_, err := tab.Apply(dnsblBlock(peers, peersList, time.Hour, t0), t0)
	_ = wantErrorAs[*HeldError](t, "Apply during the grace period", err)

	tab.Expire(t0) // the first reading of the clock after a restart must be plausible
	tab.Expire(t0.Add(2 * time.Hour))
	wantEqual(t, "HasBlocksForList after the expiry", tab.HasBlocksForList(ownList), false)
}

// TestDNSBLBlockIsIndependentOfOtherBlocks checks that a DNSBL-only block continues the previous block for the same
// list and changes no other block.
func TestDNSBLBlockIsIndependentOfOtherBlocks(t *testing.T) {
	const client = "198.51.100.1"
	tab, sink := newTable(t)
	tab.SetRejectingLists([]uint16{listA, listB}, t0)
	mustApply(t, tab, dnsblBlock(client, listA, 4*time.Hour, t0), t0)
	mustApply(t, tab, dnsblBlock(client, listB, 3*time.Hour, t0), t0)
	mustApply(t, tab, autoBlock(client, AuthBrute, 30*time.Minute, t0), t0)

	// A renewal keeps the start time, but has its own expiry and scope.
	now := t0.Add(time.Minute)
	renewal := dnsblBlock(client, listA, time.Hour, now)
	renewal.Hits = 100_000
	result := mustApply(t, tab, renewal, now)
	wantEqual(t, "Result.Already", result.Already, true)
	wantEqual(t, "renewed block", result.Entry, Entry{
		Origin: "mx1",
		Prefix: mustPrefix(client),
		Kind:   Block,
		Cause:  DNSBL,
		Scope:  ScopeMX,
		Since:  t0,
		Until:  now.Add(time.Hour),
		Stamp:  StampAt(now),
		Epoch:  ListEpoch(0),
		Seq:    3,              // after the two first DNSBL blocks
		Hits:   math.MaxUint16, // the most that a DNSBL block can store
		List:   listA,
	})

	// DNSBL blocks are numbered apart from others. The renewal has replaced the first of three.
	listEpoch, listSeq := tab.LastListSeq()
	_, seq := tab.LastSeq()
	wantEqual(t, "last sequence number of the DNSBL log", listSeq, 3)
	wantEqual(t, "length of the DNSBL log", tab.LogLen("mx1", listEpoch), 2)
	wantEqual(t, "last sequence number of the regular log", seq, 1)

	// The blocks expire one by one.
	for _, step := range []struct {
		after       time.Duration
		wantScope   Scope
		wantEntries int
	}{
		{31 * time.Minute, ScopeMX, 2},            // the brute-force block has expired
		{2 * time.Hour, ScopeMX, 1},               // and that for list A
		{3*time.Hour + time.Minute, ScopeNone, 0}, // and that for list B
	} {
		now = t0.Add(step.after)
		tab.Expire(now)
		wantKernelScope(t, sink, client, now, step.wantScope)
		wantEqual(t, "entries after "+step.after.String(), tab.Count(now).Entries, step.wantEntries)
	}
}

func TestOnlyReplicatedAutomaticBlockMayHaveList(t *testing.T) {
	const client = "198.51.100.1"
	tab, _ := newTable(t)

	for _, e := range []Entry{manualBlock(client, forever), manualAllow(client, forever)} {
		e.List = listA
		_, err := tab.Apply(e, t0)
		wantError(t, "Apply of a manual "+e.Kind.String()+" with a list", err, errMalformedEntry)
	}

	_, err := tab.ApplyLocal(dnsblBlock(client, listA, time.Hour, t0), t0)
	wantError(t, "ApplyLocal of a DNSBL-only block", err, errMalformedEntry)

	e := fromPeer(dnsblBlock(client, listA, time.Hour, t0), "mx2", 1, t0)
	e.Epoch = 7 // not a ListEpoch
	_, err = tab.Merge(e, t0)
	wantError(t, "Merge of a DNSBL-only block in a regular epoch", err, errMalformedEntry)
}

func TestRenumberKeepsDNSBLBlocksInSeparateLog(t *testing.T) {
	tab, _ := newTable(t)
	mustApply(t, tab, dnsblBlock("198.51.100.1", listA, time.Hour, t0), t0)
	mustApply(t, tab, autoBlock("198.51.100.1", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, dnsblBlock("198.51.100.2", listA, time.Hour, t0), t0)

	const newEpoch = 9
	moved := tab.Renumber(newEpoch, moveAllEntries)

	wantEqual(t, "number of renumbered entries", len(moved), 3)
	wantEqual(t, "replication logs", tab.Logs(), []LogInfo{
		{Origin: "mx1", Epoch: newEpoch, Live: 1, Top: 1},
		{Origin: "mx1", Epoch: ListEpoch(newEpoch), Live: 2, Top: 2},
	})
}

func TestWatchersHoldDNSBLBlockForThreeHours(t *testing.T) {
	table, _ := newTable(t)
	table.SetRejectingLists([]uint16{listA}, t0)
	mustApply(t, table, dnsblBlock("198.51.100.1", listA, 72*time.Hour, t0), t0)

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
