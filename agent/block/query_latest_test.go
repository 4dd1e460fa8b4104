package block

import (
	"math/rand/v2"
	"reflect"
	"testing"
	"time"
)

// TestLatestReturnsSameNewestBlocksAsList compares Latest with List while blocks are created, renewed, expired and
// suspended.
func TestLatestReturnsSameNewestBlocksAsList(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	tab, _ := newTable(t)
	now := t0

	for step := range 4000 {
		now = now.Add(time.Duration(rng.IntN(3)) * time.Second)
		e := autoBlock("198.18.0.1", Dictionary, time.Duration(1+rng.IntN(3000))*time.Second, now)
		e.Prefix = nthIPv4(rng.IntN(600))

		switch rng.IntN(12) {
		case 0:
			e = Entry{Prefix: e.Prefix, Kind: Clear, Until: now}
		case 1:
			e = Entry{Prefix: e.Prefix, Kind: Allow, Until: e.Until}
		case 2:
			tab.Expire(now)
			continue
		case 3:
			tab.Suspend("mx2", step%2 == 0, now)
			continue
		case 4, 5, 6:
			age := time.Duration(rng.IntN(100)) * time.Second
			mustMerge(t, tab, fromPeer(e, "mx2", uint64(step+1), now.Add(-age)), now)
			continue
		}

		// An automatic block may fall into a grace period.
		if _, err := tab.Apply(e, now); err != nil && e.Kind != Block {
			t.Fatalf("step %d: Apply(%+v): %v", step, e, err)
		}

		limit := []int{1, 10, MaxLatest}[step%3]
		want, _ := tab.List(Query{Limit: limit}, now)
		if got := tab.Latest(limit, now); !reflect.DeepEqual(got, want) {
			t.Fatalf("step %d: Latest(%d) = %+v, want %+v as from List", step, limit, got, want)
		}
	}
}

// BenchmarkLatest measures the cost of repeatedly polling Latest on a table with a million blocks.
func BenchmarkLatest(b *testing.B) {
	tab := newFilledTable(b, nil, 1<<20)
	tab.Latest(40, t0)

	for b.Loop() {
		tab.Latest(40, t0)
	}
}
