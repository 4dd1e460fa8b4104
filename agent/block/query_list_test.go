package block

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// listPaged reads a list page by page, passing each cursor through its JSON encoding.
func listPaged(t *testing.T, tab *Table, q Query, now time.Time) (all []Listed) {
	t.Helper()

	for {
		rows, total := tab.List(q, now)
		all = append(all, rows...)
		if total <= len(rows) {
			return all
		}
		if len(rows) == 0 {
			t.Fatalf("List returned an empty page with total %d, want at least one entry", total)
		}

		encoded, err := json.Marshal(rows[len(rows)-1].Cursor())
		if err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal(encoded, &q.After); err != nil {
			t.Fatal(err)
		}
	}
}

// TestPagedListReturnsEveryEntry includes entries with equal timestamps and the boundary between entries and feeds.
func TestPagedListReturnsEveryEntry(t *testing.T) {
	tab, _ := newTable(t)
	const blocks = 300
	for i := range blocks {
		host := i * 7 % blocks // visits each address once, out of order
		e := blockOfNthIPv4(host, time.Hour, t0)
		mustApply(t, tab, e, t0)

		// All of the peer's entries share one timestamp.
		e = createdBy(e, "mx2", t0)
		e.Epoch = 1
		e.Seq = uint64(i + 1)
		mustMerge(t, tab, e, t0)
	}

	for name, lastOctet := range map[string]byte{"a": 97, "b": 98} {
		feed := FeedList{Name: name, Since: t0}
		for i := range byte(50) {
			mustAdd(t, &feed.List, hostPrefix(203, 0, i, lastOctet))
		}
		mustSetFeed(t, tab, feed, t0)
	}

	for _, q := range []Query{
		{},
		{Cause: Feed},
		{Origin: "mx2"},
		{Within: mustPrefix("203.0.0.0/19")},
		{Within: mustPrefix("203.0.7.97")},
		{Within: mustPrefix("0.0.0.0/0")},
	} {
		want, total := tab.List(q, t0)
		if len(want) == 0 || total != len(want) {
			t.Errorf("List(%+v) returned %d of %d entries, want all and at least one", q, len(want), total)
		}

		for _, limit := range []int{1, 7, 50, 100, blocks - 1, 1000} {
			q.Limit = limit
			if got := listPaged(t, tab, q, t0); !slices.Equal(got, want) {
				wantEqual(t, fmt.Sprintf("pages of %+v", q), got, want)
			}
		}
	}
}

func TestListOrderIsIndependentOfInsertionOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	want, _ := newTableWithBlocks(t, nil, 2000).List(Query{}, t0)

	for range 5 {
		tab := New(Options{Origin: "mx1"})
		for _, i := range rng.Perm(len(want)) {
			mustLoad(t, tab, want[i].Entry)
		}

		for _, limit := range []int{10, 100, 900} {
			if got := listPaged(t, tab, Query{Limit: limit}, t0); !slices.Equal(got, want) {
				wantEqual(t, fmt.Sprintf("pages of %d entries", limit), got, want)
			}
		}
	}
}

// TestAllowedReportsOverriddenManualAllow checks that an allow still exists, and can be revoked, while a manual block
// overrides it.
func TestAllowedReportsOverriddenManualAllow(t *testing.T) {
	tab, _ := newTable(t)
	p := mustPrefix("198.51.100.7")
	now := t0

	until := t0.Add(time.Hour)
	for _, step := range []struct {
		entry       Entry
		wantAllowed bool
	}{
		{Entry{Prefix: p, Kind: Allow, Until: until}, true},
		{manualBlock(p.String(), until), true},
		{Entry{Prefix: p, Kind: Disallow, Until: until}, false},
		{Entry{Prefix: p, Kind: Allow, Until: until}, true},
	} {
		now = now.Add(time.Second)
		mustApply(t, tab, step.entry, now)

		if got := tab.Allowed(p, now); got != step.wantAllowed {
			t.Errorf("Allowed after an entry of kind %s = %t, want %t", step.entry.Kind, got, step.wantAllowed)
		}
	}

	wantEqual(t, "Allowed for the enclosing network", tab.Allowed(mustPrefix("198.51.100.0/24"), now), false)
	wantEqual(t, "Allowed after the expiry", tab.Allowed(p, now.Add(2*time.Hour)), false)
}

func TestInsideReturnsActiveBlocksWithinPrefix(t *testing.T) {
	tab, _ := newTable(t)
	blocked := []string{"203.0.112.9", "203.0.113.7", "203.0.113.8", "203.0.113.0/25", "203.0.114.1", "203.0.112.0/23"}
	for i, p := range blocked {
		mustApply(t, tab, manualBlock(p, forever), t0.Add(time.Duration(i)*time.Second))
	}

	// One more block has expired by now, and one is cancelled.
	mustApply(t, tab, autoBlock("203.0.113.200", Dictionary, time.Minute, t0), t0.Add(time.Minute))
	mustApply(t, tab, manualUnblock("203.0.113.8", t0.Add(time.Hour)), t0.Add(time.Minute))
	now := t0.Add(2 * time.Minute)

	const noLimit = 0
	all, total := tab.Inside(mustPrefix("203.0.112.0/23"), noLimit, now)
	wantBlocks(t, "blocks inside the /23", all, total, "203.0.112.9/32", "203.0.113.0/25", "203.0.113.7/32")

	newest, total := tab.Inside(mustPrefix("203.0.112.0/23"), 1, now)
	wantBlocks(t, "newest block inside the /23", newest, len(newest), "203.0.113.0/25")
	wantEqual(t, "total with a limit", total, 3)

	none, total := tab.Inside(mustPrefix("203.0.113.7"), 1, now)
	wantBlocks(t, "blocks inside a single address", none, total)
}

func TestListLimitReturnsNewestEntriesAndTotal(t *testing.T) {
	tab, _ := newTable(t)
	rng := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		host := rng.IntN(2048) // some addresses are blocked repeatedly
		mustApply(t, tab, blockOfNthIPv4(host, time.Hour, t0), t0)
	}
	all, wantTotal := tab.List(Query{}, t0)

	for _, limit := range []int{1, 2, 7, 100, 1000, 5000} {
		got, total := tab.List(Query{Limit: limit}, t0)
		if total != wantTotal {
			t.Errorf("List with limit %d has total %d, want %d", limit, total, wantTotal)
		}
		if want := all[:min(limit, wantTotal)]; !slices.Equal(got, want) {
			wantEqual(t, fmt.Sprintf("List with limit %d", limit), got, want)
		}
	}
}

func TestListMarksUnblockThatOverridesFeed(t *testing.T) {
	tab, _ := newTable(t)
	listed := mustPrefix("198.51.100.1")
	feed := FeedList{Name: "drop", Until: t0.Add(24 * time.Hour)}
	mustAdd(t, &feed.List, listed)
	mustSetFeed(t, tab, feed, t0)
	mustApply(t, tab, manualBlock("198.51.100.2", forever), t0)
	mustApply(t, tab, manualUnblock("198.51.100.1", t0), t0)
	mustApply(t, tab, manualUnblock("198.51.100.2", t0), t0)

	rows, total := tab.List(Query{Kinds: []Kind{Clear}, All: true}, t0.Add(time.Hour))
	wantEqual(t, "unblocks", total, 2)
	for _, row := range rows {
		wantEqual(t, "Exception of "+row.Prefix.String(), row.Exception, row.Prefix == listed)
	}
}
