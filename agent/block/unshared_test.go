package block

import (
	"net/netip"
	"testing"
	"time"
)

func comparedPrefixes(t *Table, at time.Time) (list []string) {
	t.EachCompared(Comparison{At: at}, func(_ uint64, entry func() Entry) {
		list = append(list, entry().Prefix.String())
	})
	return list
}

// restartUnshared loads the entries of from into a table that does not share its blocks, and starts a new epoch.
func restartUnshared(t *testing.T, from *Table, epoch uint64) *Table {
	t.Helper()
	table := New(Options{Origin: "mx1", Unshared: true})
	entries, _ := from.Entries(0, 100)
	for _, e := range entries {
		if _, err := table.Load(e); err != nil {
			t.Fatal(err)
		}
	}
	table.Renumber(epoch, func(LogInfo) uint64 { return 0 })
	return table
}

func applyBlock(t *testing.T, table *Table, p string, cause Cause, now time.Time) Entry {
	t.Helper()
	r, err := table.Apply(Entry{
		Prefix: netip.MustParsePrefix(p),
		Kind:   Block,
		Cause:  cause,
		Scope:  ScopeMX,
		Until:  now.Add(time.Hour),
	}, now)
	if err != nil {
		t.Fatal(err)
	}
	return r.Entry
}

func TestUnsharedNodeJoinsWithOnlyItsManualEntries(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	standalone := New(Options{Origin: "mx1"})
	applyBlock(t, standalone, "198.18.0.1/32", Dictionary, now)
	applyBlock(t, standalone, "198.18.0.2/32", Manual, now)
	table := restartUnshared(t, standalone, 7)
	applyBlock(t, table, "198.18.0.3/32", Dictionary, now)
	table = restartUnshared(t, table, 8)
	if got := comparedPrefixes(table, now.Add(time.Minute)); len(got) != 1 || got[0] != "198.18.0.2/32" || table.LogLen("mx1", 8) != 1 {
		t.Errorf("got the replicated entries %v, want only the manual block", got)
	}
	for _, p := range []string{"198.18.0.1/32", "198.18.0.3/32"} {
		if !table.Blocks(netip.MustParsePrefix(p), ScopeMX, now) {
			t.Errorf("%s is not blocked after the restarts", p)
		}
	}
}

// Peers keep the shared block until it expires. If this node lost it, their entries would differ until then.
func TestUnsharedBlockDoesNotReplaceSharedOne(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	shared := New(Options{Origin: "mx1", Epoch: 7})
	first := applyBlock(t, shared, "198.18.0.1/32", Dictionary, now)
	table := restartUnshared(t, shared, 8)
	for i := range 2 {
		if e := applyBlock(t, table, "198.18.0.1/32", Dictionary, now.Add(time.Duration(i+1)*time.Minute)); e.Seq != 0 {
			t.Errorf("the new block has the sequence number %d", e.Seq)
		}
	}
	var stamps []Stamp
	table.EachCompared(Comparison{At: now.Add(5 * time.Minute)}, func(_ uint64, entry func() Entry) {
		stamps = append(stamps, entry().Stamp)
	})
	if all := table.CoveringEntries(first.Prefix); len(stamps) != 1 || stamps[0] != first.Stamp || len(all) != 2 {
		t.Errorf("got replicated timestamps %v and entries %+v, want the first block and one unshared block", stamps, all)
	}
}
