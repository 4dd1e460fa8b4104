package block

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// checkCounts compares the counts by cause and origin with what List returns.
func checkCounts(t *rapid.T, tab *Table, got Counts, now time.Time) {
	add := func(f Families, p netip.Prefix) Families {
		f.add(newPrefixKey(p), 1)
		return f
	}

	causes := map[Cause]Families{}
	active, _ := tab.List(Query{}, now)
	for _, e := range active {
		causes[e.Cause] = add(causes[e.Cause], e.Prefix)
	}
	got.Causes = maps.Clone(got.Causes)
	delete(got.Causes, Feed) // List omits feed prefixes unless the query selects them
	if !maps.Equal(got.Causes, causes) {
		t.Fatalf("Counts.Causes = %v, want %v as in List", got.Causes, causes)
	}

	origins := map[string]Families{}
	all, _ := tab.List(Query{All: true, Kinds: []Kind{Block, Allow, Clear, Disallow}}, now)
	for _, e := range all {
		origins[e.Origin] = add(origins[e.Origin], e.Prefix)
	}
	for _, o := range got.Origins {
		if o.Families != origins[o.Origin] {
			t.Fatalf("count for node %s = %+v, want %+v as in List", o.Origin, o.Families, origins[o.Origin])
		}
		delete(origins, o.Origin)
	}
	if len(origins) > 0 {
		t.Fatalf("Counts.Origins lacks %v, want all nodes that List returns", origins)
	}
}

// TestOriginCountsAreBounded covers a holder of the cluster key that uses many different origin names.
func TestOriginCountsAreBounded(t *testing.T) {
	tab := New(Options{Origin: "me"})
	const nodes = 3 * maxOriginCounts
	for i := range nodes {
		for j := range 1 + i%2 { // every second node has two blocks
			block := autoBlock(hostAddr(2*i+j), Dictionary, time.Hour, t0)
			mustMerge(t, tab, fromPeer(block, fmt.Sprintf("mx%d", i), uint64(j+1), t0), t0)
		}
	}

	rows := tab.Count(t0).Origins

	if len(rows) != maxOriginCounts+1 {
		t.Fatalf("Counts.Origins has %d rows, want %d", len(rows), maxOriginCounts+1)
	}
	wantEqual(t, "first row", rows[0], OriginCount{Origin: "me"})
	wantEqual(t, "IPv4 entries of the first peer", rows[1].IPv4, 2)

	sum := 0
	for i, row := range rows {
		sum += row.Sum()
		if isLast := i == maxOriginCounts; (row.Origin == "") != isLast {
			t.Errorf("row %d = %+v, want a node name in all rows but the last", i, row)
		}
	}
	if want := nodes * 3 / 2; sum != want {
		t.Errorf("%d entries are counted, want %d", sum, want)
	}
}
