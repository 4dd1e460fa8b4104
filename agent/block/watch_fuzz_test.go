package block

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"
)

// FuzzWatchCursor checks that a watcher catches up from any cursor. It either starts over and receives all blocks, or
// its cursor belongs to the table and it misses no later change.
func FuzzWatchCursor(f *testing.F) {
	// A cursor is SESSION.CHANGE, or SESSION.CHANGE.RECORD during a snapshot, with numbers in base 36. The session of
	// the table below is the time of its first Watch call.
	session := strconv.FormatInt(t0.UnixNano(), 36) + "."
	const maxUint32, aboveUint32, maxUint64 = "1z141z3", "1z141z4", "3w5e11264sgsf"
	for _, seed := range []string{"", pausedCursor, "1.1", "1..", "-1.1"} {
		f.Add(seed, uint8(1))
	}
	for _, rest := range []string{
		"", "0", "2", "5", "6", "2.3", "2.0", "0." + maxUint32, "0." + aboveUint32, maxUint64, "1.1.1",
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

		// Start a session and make five changes.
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

		// A cursor of this session resumes after its change. Any other causes a full snapshot.
		want := append([]string{"all"}, changes...)
		canResume := valid && pos.sessionID == own.sessionID && pos.seq <= uint64(len(changes))
		if canResume {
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
