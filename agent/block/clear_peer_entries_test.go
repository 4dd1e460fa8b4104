package block

import (
	"fmt"
	"testing"
	"time"
)

func TestOldOriginClearsMakeRoom(t *testing.T) {
	tab, _ := newTable(t)
	load := func(e Entry, seq int) Entry {
		e.Since = t0.AddDate(0, 0, -100).Add(time.Duration(seq) * time.Second)
		e.Stamp = StampAt(e.Since)
		e.Epoch = 1 << 40
		e.Seq = uint64(seq)
		if _, err := tab.Load(e); err != nil {
			t.Fatal(err)
		}
		return e
	}

	// Only the first node that was cleared has left an entry.
	voided := load(Entry{Origin: "gone0", Kind: Block, Cause: Manual, Scope: ScopeAll, Prefix: mustPrefix("198.51.0.2")}, 1)
	var clears []Entry
	for i := range keptOriginClears {
		clears = append(clears, load(Entry{Origin: "mx2", Kind: OriginClear, Target: fmt.Sprint("gone", i)}, 2+i))
	}
	for _, target := range []string{"mx3", "mx4"} {
		if _, err := tab.ClearOrigin(target, t0); err != nil {
			t.Fatalf("ClearOrigin(%s) = %v, want room for it", target, err)
		}
	}

	wantEqual(t, "number of entries", len(tab.OriginClears()), keptOriginClears)
	wantEqual(t, "length of the author's log", tab.LogLen("mx2", 1<<40), keptOriginClears-2)
	wantEqual(t, "the voided block is in force", tab.Decide(voided.Prefix, t0).Drop, false)
	for i, want := range []bool{true, false, false, true} {
		wantEqual(t, fmt.Sprint("the table has entry ", i), tab.Contains(&clears[i]), want)
	}
}
