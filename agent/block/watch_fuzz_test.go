package block

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// FuzzWatchCursor checks that a watcher catches up from any cursor. It either starts over and receives all blocks, or
// its cursor belongs to the table and it misses no later change.
func FuzzWatchCursor(f *testing.F) {
	session := watchCursor{sessionID: uint64(t0.UnixNano())}.String()
	session = session[:len(session)-1]
	for _, seed := range []string{"", pausedCursor, "1.1", "1..", "-1.1", session, session + "0", session + "2", session + "5", session + "6",
		session + "2.3", session + "2.0", session + "0.1z141z3", session + "0.1z141z4", session + "3w5e11264sgsf", session + "1.1.1"} {
		f.Add(seed, uint8(1))
	}
	f.Fuzz(func(t *testing.T, cursor string, limit uint8) {
		p, valid := parseWatchCursor(cursor)
		if again, ok := parseWatchCursor(p.String()); valid && (!ok || again != p) {
			t.Fatalf("%+v is parsed again as %+v, %v", p, again, ok)
		}
		table := New(Options{Origin: "mx1"})
		_, start, _ := table.Watch("", 1, t0)
		own, _ := parseWatchCursor(start)
		var changes []string // the index is the sequence number minus 1
		for i := range 5 {
			addr := fmt.Sprintf("192.0.2.%d", i+1)
			if _, err := table.Apply(autoBlock(addr, Dictionary, time.Hour, t0), t0); err != nil {
				t.Fatal(err)
			}
			changes = append(changes, "block "+addr+"/32")
		}

		var got []string
		for calls := 0; ; calls++ {
			list, next, _ := table.Watch(cursor, int(limit)+1, t0)
			if len(list) == 0 && next == cursor {
				break
			}
			cursor = next
			if calls > 20 {
				t.Fatalf("the watcher does not catch up: %q", got)
			}
			for _, c := range list {
				if c.What == WatchAll {
					got = append(got, "all")
				} else if c.What != WatchNow {
					got = append(got, fmt.Sprint(c.What, " ", c.Entry.Prefix))
				}
			}
		}
		want := append([]string{"all"}, changes...)
		if valid && p.sessionID == own.sessionID && p.seq <= uint64(len(changes)) {
			want = changes[p.seq:]
			if p.nextRecord != 0 { // the rest of a snapshot comes first
				want = slices.Concat(changes[min(uint64(p.nextRecord)-1, uint64(len(changes))):], want)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
