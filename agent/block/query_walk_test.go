package block

import (
	"fmt"
	"maps"
	"testing"
	"time"
)

// TestWalkVisitsSameBlocksAsList checks, for several queries, that Walk reports each prefix exactly once per cause.
func TestWalkVisitsSameBlocksAsList(t *testing.T) {
	tab, _ := newTable(t)

	// Create several batches of blocks, with two causes and two origins, and cancel one of them.
	for i := range 3 * walkBatchSize {
		e := blockOfNthIPv4(i, time.Hour, t0)
		if i%5 == 0 {
			e.Cause = AuthBrute
		}
		mustApply(t, tab, e, t0)

		if i%3 == 0 { // a peer blocks every third prefix too
			e = createdBy(e, "mx2", t0)
			e.Epoch = 1
			e.Seq = uint64(i + 1)
			mustMerge(t, tab, e, t0)
		}
	}
	mustApply(t, tab, Entry{Prefix: nthIPv4(7), Kind: Clear, Until: t0.Add(time.Hour)}, t0)

	// Add a feed in 203.0.0.0/16 that ends just after a batch.
	feed := FeedList{Name: "drop", Since: t0}
	for i := range 2*walkBatchSize + 1 {
		mustAdd(t, &feed.List, hostPrefix(203, byte(i>>16), byte(i>>8), byte(i)))
	}
	mustSetFeed(t, tab, feed, t0)

	for _, q := range []Query{
		{},
		{All: true},
		{Cause: AuthBrute},
		{Cause: Feed},
		{Origin: "mx2"},
		{Within: mustPrefix("203.0.0.0/18")},
		{Within: mustPrefix("198.18.0.0/24")},
	} {
		want := map[Blocked]int{}
		rows, _ := tab.List(q, t0)
		for _, row := range rows {
			want[Blocked{row.Prefix, row.Cause}] = 1
		}
		if len(want) == 0 {
			t.Errorf("List(%+v) is empty, want some blocks", q)
		}

		got := map[Blocked]int{}
		tab.Walk(q, t0, func(batch []Blocked) {
			for _, b := range batch {
				got[b]++
			}
		})

		if !maps.Equal(got, want) {
			wantEqual(t, fmt.Sprintf("visits of Walk(%+v)", q), got, want)
		}
	}
}
