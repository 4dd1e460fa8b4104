package block

import (
	"testing"
	"time"
)

// comparedEntries returns the entries that peers must have too at the given time.
func comparedEntries(table *Table, at time.Time) (list []Entry) {
	table.EachCompared(Comparison{At: at}, func(_ uint64, entry func() Entry) {
		list = append(list, entry())
	})
	return list
}

// restartUnshared loads the entries of from into a table that does not share its blocks, and starts a new epoch.
func restartUnshared(t *testing.T, from *Table, epoch uint64) *Table {
	t.Helper()

	table := New(Options{Origin: "mx1", Unshared: true})
	const start, limit = 0, 100
	entries, _ := from.Entries(start, limit)
	mustLoad(t, table, entries...)
	table.Renumber(epoch, moveAllEntries)
	return table
}

// A node with Options.Unshared keeps its automatic blocks to itself. Those from before it joined the cluster and those
// from afterwards stay in effect across restarts, but only its manual block is replicated.
func TestUnsharedNodeJoinsWithOnlyItsManualEntries(t *testing.T) {
	const firstEpoch, secondEpoch = 7, 8
	standalone := New(Options{Origin: "mx1"})
	mustApply(t, standalone, autoBlock("198.18.0.1", Dictionary, time.Hour, t0), t0)
	manual := mustApply(t, standalone, manualBlock("198.18.0.2", t0.Add(time.Hour)), t0).Entry

	table := restartUnshared(t, standalone, firstEpoch)
	mustApply(t, table, autoBlock("198.18.0.3", Dictionary, time.Hour, t0), t0)
	table = restartUnshared(t, table, secondEpoch)

	manual.Epoch = secondEpoch
	manual.Seq = 1
	wantEqual(t, "replicated entries", comparedEntries(table, t0.Add(time.Minute)), []Entry{manual})
	wantEqual(t, "length of the replication log", table.LogLen("mx1", secondEpoch), 1)
	for _, addr := range []string{"198.18.0.1", "198.18.0.3"} {
		if !table.Blocks(mustPrefix(addr), ScopeMX, t0) {
			t.Errorf("Blocks(%s) = false after the restarts, want true", addr)
		}
	}
}

// Peers keep the shared block until it expires. If this node lost it, their entries would differ until then.
func TestUnsharedBlockDoesNotReplaceSharedOne(t *testing.T) {
	const client = "198.18.0.1"
	const firstEpoch, secondEpoch = 7, 8
	sharing := New(Options{Origin: "mx1", Epoch: firstEpoch})
	shared := mustApply(t, sharing, autoBlock(client, Dictionary, time.Hour, t0), t0).Entry

	table := restartUnshared(t, sharing, secondEpoch)
	for _, now := range []time.Time{t0.Add(time.Minute), t0.Add(2 * time.Minute)} {
		e := mustApply(t, table, autoBlock(client, Dictionary, time.Hour, now), now).Entry
		wantEqual(t, "sequence number of an unshared block", e.Seq, 0)
	}

	shared.Epoch = secondEpoch
	wantEqual(t, "replicated entries", comparedEntries(table, t0.Add(5*time.Minute)), []Entry{shared})
	if stored := table.CoveringEntries(shared.Prefix); len(stored) != 2 {
		t.Errorf("stored entries = %+v, want the shared block and one unshared block", stored)
	}
}
