package block

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// FuzzWatchCursor checks that a watcher catches up from any cursor. It either starts over and receives all blocks, or
// its cursor belongs to the table and it misses no later change.
func FuzzWatchCursor(f *testing.F) {
	session := strings.TrimSuffix(watchCursor{sessionID: uint64(t0.UnixNano())}.String(), "0")
	for _, seed := range []string{"", pausedCursor, "1.1", "1..", "-1.1"} {
		f.Add(seed, uint8(1))
	}
	for _, rest := range []string{
		"", "0", "2", "5", "6", "2.3", "2.0", "0.1z141z3", "0.1z141z4", "3w5e11264sgsf", "1.1.1",
	} {
		f.Add(session+rest, uint8(1))
	}

	f.Fuzz(func(t *testing.T, cursor string, limit uint8) {
		pos, valid := parseWatchCursor(cursor)
		if valid {
			if again, ok := parseWatchCursor(pos.String()); !ok || again != pos {
				t.Fatalf("parseWatchCursor(%q) = %#v, %t, want %#v", pos, again, ok, pos)
			}
		}

		table := New(Options{Origin: "mx1"})
		_, start, _ := table.Watch("", 1, t0)
		own, _ := parseWatchCursor(start)
		var changes []string // the index is the sequence number minus 1
		for i := range 5 {
			addr := fmt.Sprintf("192.0.2.%d", i+1)
			mustApply(t, table, autoBlock(addr, Dictionary, time.Hour, t0), t0)
			changes = append(changes, "block "+addr+"/32")
		}

		got := watchUntilIdle(t, table, cursor, int(limit)+1)

		want := append([]string{"all"}, changes...)
		if valid && pos.sessionID == own.sessionID && pos.seq <= uint64(len(changes)) {
			want = changes[pos.seq:]
			if pos.nextRecord != 0 { // the rest of a snapshot comes first
				delivered := min(uint64(pos.nextRecord)-1, uint64(len(changes)))
				want = slices.Concat(changes[delivered:], want)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("changes after cursor %q = %q, want %q", cursor, got, want)
		}
	})
}

// watchUntilIdle returns the changes that follow cursor as text, except for WatchNow.
func watchUntilIdle(t *testing.T, table *Table, cursor string, limit int) (changes []string) {
	t.Helper()

	const maxCalls = 22
	for range maxCalls {
		list, next, _ := table.Watch(cursor, limit, t0)
		if len(list) == 0 && next == cursor {
			return changes
		}
		cursor = next

		for _, c := range list {
			if c.What == WatchAll {
				changes = append(changes, "all")
			} else if c.What != WatchNow {
				changes = append(changes, fmt.Sprint(c.What, " ", c.Entry.Prefix))
			}
		}
	}

	t.Fatalf("the watcher still receives changes after %d calls, want it to catch up: %q", maxCalls, changes)
	return nil
}
