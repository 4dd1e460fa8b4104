package block

import (
	"maps"
	"net/netip"
	"testing"
	"time"
)

// TestWalkVisitsSameBlocksAsList checks, for several queries, that Walk reports each prefix exactly once per cause.
func TestWalkVisitsSameBlocksAsList(t *testing.T) {
	tab, _ := newTable(t)
	for i := range 3 * walkBatchSize {
		e := autoBlock("198.18.0.1", Dictionary, time.Hour, t0)
		if i%5 == 0 {
			e.Cause = AuthBrute
		}
		e.Prefix = nthIPv4(i)
		mustApply(t, tab, e, t0)
		if i%3 == 0 { // a peer blocks every third prefix too
			e.Origin, e.Stamp, e.Epoch, e.Seq = "mx2", StampAt(t0), 1, uint64(i+1)
			if _, err := tab.Merge(e, t0); err != nil {
				t.Fatal(err)
			}
		}
	}
	mustApply(t, tab, Entry{Prefix: nthIPv4(7), Kind: Clear, Until: t0.Add(time.Hour)}, t0)
	f := FeedList{Name: "drop", Since: t0}
	for i := range 2*walkBatchSize + 1 {
		if err := f.List.Add(netip.PrefixFrom(netip.AddrFrom4([4]byte{203, byte(i >> 16), byte(i >> 8), byte(i)}), 32)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := tab.SetFeed(f, t0); err != nil {
		t.Fatal(err)
	}
	for _, q := range []Query{{}, {All: true}, {Cause: AuthBrute}, {Cause: Feed}, {Origin: "mx2"}, {Within: mustPrefix("203.0.0.0/18")}, {Within: mustPrefix("198.18.0.0/24")}} {
		want := map[Blocked]int{}
		got := map[Blocked]int{}
		rows, _ := tab.List(q, t0)
		for _, r := range rows {
			want[Blocked{r.Prefix, r.Cause}] = 1
		}
		tab.Walk(q, t0, func(part []Blocked) {
			for _, b := range part {
				got[b]++
			}
		})
		if len(want) == 0 || !maps.Equal(got, want) {
			t.Errorf("%+v: Walk has %d, List has %d", q, len(got), len(want))
		}
	}
}
