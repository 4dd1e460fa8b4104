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

	// Count the active blocks by cause.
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

	// Count the prefixes of those blocks.
	prefixes := map[netip.Prefix]bool{}
	for _, e := range active {
		prefixes[e.Prefix] = true
	}
	if want := len(active) - len(prefixes); got.Duplicates != want {
		t.Fatalf("Counts.Duplicates = %d, want %d as in List", got.Duplicates, want)
	}

	// Count all entries by origin.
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

func TestClientWithTwoBlocksCountsOnce(t *testing.T) {
	tab, _ := newTable(t)
	mustApply(t, tab, autoBlock("203.0.113.7", Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, manualBlock("203.0.113.7", forever), t0.Add(time.Second))

	counts := tab.Count(t0.Add(time.Second))
	wantEqual(t, "Counts.Blocks", counts.Blocks, 2)
	wantEqual(t, "Counts.Blocked", counts.Blocked(), 1)
	wantEqual(t, "Counts.Blocked after the automatic block", tab.Count(t0.Add(2*time.Hour)).Blocked(), 1)
}

// TestOriginCountsAreBounded covers a holder of the cluster key that uses many different origin names.
func TestOriginCountsAreBounded(t *testing.T) {
	tab := New(Options{Origin: "me"})
	const nodes = 3 * maxOriginCounts
	entries := 0
	for i := range nodes {
		peer := fakePeer{name: fmt.Sprintf("mx%d", i)}
		for range 1 + i%2 { // every second node has two blocks
			block := autoBlock(hostAddr(entries), Dictionary, time.Hour, t0)
			mustMerge(t, tab, peer.create(block, t0), t0)
			entries++
		}
	}

	rows := tab.Count(t0).Origins

	// The rows are this node, the peers with the most entries, and one without a name for all others.
	if len(rows) != maxOriginCounts+1 {
		t.Fatalf("Counts.Origins has %d rows, want %d", len(rows), maxOriginCounts+1)
	}
	wantEqual(t, "first row", rows[0], OriginCount{Origin: "me"})
	wantEqual(t, "IPv4 entries of the first peer", rows[1].IPv4, 2)

	wantEqual(t, "name of the last row", rows[maxOriginCounts].Origin, "")
	for i, row := range rows[:maxOriginCounts] {
		if row.Origin == "" {
			t.Errorf("row %d = %+v, want a node name", i, row)
		}
	}

	sum := 0
	for _, row := range rows {
		sum += row.Sum()
	}
	wantEqual(t, "sum of all rows", sum, entries)
}
