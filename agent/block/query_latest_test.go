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
	mx2 := fakePeer{name: "mx2"}
	now := t0

	// The repeated actions are more likely.
	actions := []string{
		"unblock", "allow", "expire", "suspend or resume", "peer block", "peer block", "peer block",
		"block", "block", "block", "block", "block",
	}
	const clients = 600 // few enough that many blocks are renewed

	for step := range 4000 {
		now = now.Add(time.Duration(rng.IntN(3)) * time.Second)
		duration := time.Duration(1+rng.IntN(3000)) * time.Second
		e := blockOfNthIPv4(rng.IntN(clients), duration, now)

		switch actions[rng.IntN(len(actions))] {
		case "unblock":
			e = Entry{Prefix: e.Prefix, Kind: Clear, Until: now}
		case "allow":
			e = Entry{Prefix: e.Prefix, Kind: Allow, Until: e.Until}
		case "expire":
			tab.Expire(now)
			continue
		case "suspend or resume":
			tab.Suspend("mx2", step%2 == 0, now)
			continue
		case "peer block":
			age := time.Duration(rng.IntN(100)) * time.Second
			mustMerge(t, tab, mx2.create(e, now.Add(-age)), now)
			continue
		}

		// An automatic block may fall into a grace period.
		if _, err := tab.Apply(e, now); err != nil && e.Kind != Block {
			t.Fatalf("step %d: Apply(%+v): %v", step, e, err)
		}

		limits := []int{1, 10, MaxLatest}
		limit := limits[step%len(limits)]
		want, _ := tab.List(Query{Limit: limit}, now)
		if got := tab.Latest(limit, now); !reflect.DeepEqual(got, want) {
			t.Fatalf("step %d: Latest(%d) = %+v, want %+v as from List", step, limit, got, want)
		}
	}
}
