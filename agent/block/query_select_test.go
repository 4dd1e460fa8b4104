package block

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// newRandomTable returns a table with many ties: the entries share their timestamps, expiries, hits and prefixes.
func newRandomTable(t *testing.T, size int) *Table {
	random := rand.New(rand.NewPCG(1, 2))
	tab, _ := newTable(t)
	for i := range size {
		prefix := nthIPv4(random.IntN(size)).String()
		if random.IntN(3) == 0 {
			prefix = fmt.Sprintf("2001:db8:%x::/64", random.IntN(size))
		}
		duration := time.Duration(1+random.IntN(5)) * time.Hour

		e := autoBlock(prefix, Dictionary, duration, t0)
		switch random.IntN(8) {
		case 0:
			e = manualBlock(prefix, time.Time{})
		case 1:
			e = manualUnblock(prefix, t0.Add(duration))
		case 2:
			e = dnsblBlock(prefix, 7, duration, t0)
		case 3:
			e.Grounds = "summary"
		}
		if e.Automatic() {
			e.Hits = random.Uint32N(4)
		}

		origin := fmt.Sprint("mx", 2+random.IntN(3))
		at := t0.Add(-time.Duration(random.IntN(20)) * time.Second)
		mustMerge(t, tab, fromPeer(e, origin, uint64(i+1), at), t0)
	}

	for _, name := range []string{"b", "a"} {
		feed := FeedList{Name: name, Since: t0}
		for i := range byte(50) {
			mustAdd(t, &feed.List, hostPrefix(198, 19, i, name[0]))
		}
		mustSetFeed(t, tab, feed, t0)
	}
	return tab
}

// selectedRows returns the entries of a selection.
func selectedRows(tab *Table, q Query, selection *Selection) (rows []Listed) {
	for q.Selected = range selection.Batches(100) {
		batch, _ := tab.List(q, t0)
		rows = append(rows, batch...)
	}
	return rows
}

var selectQueries = []Query{
	{},
	{All: true, Kinds: []Kind{Block, Clear}},
	{Cause: Feed},
	{Origin: "mx3"},
	{Within: mustPrefix("198.18.0.0/15")},
}

func TestSelectMatchesStableSortOfList(t *testing.T) {
	tab := newRandomTable(t, walkBatchSize+1000)

	lastByte := func(p netip.Prefix) uint64 { return uint64(p.Addr().As16()[15]) }
	rankByLastByte := func(matches []Match) []Match {
		for i := range matches {
			matches[i].Rank = lastByte(matches[i].Prefix())
		}
		return matches
	}
	expiry := func(e Listed) time.Time { return cmp.Or(e.Until, t0.AddDate(100, 0, 0)) }

	for name, tt := range map[string]struct {
		selector Selector
		compare  func(a, b Listed) int
	}{
		"time":   {Selector{}, func(_, _ Listed) int { return 0 }},
		"until":  {Selector{Order: ByUntil}, func(a, b Listed) int { return expiry(a).Compare(expiry(b)) }},
		"hits":   {Selector{Order: ByHits}, func(a, b Listed) int { return cmp.Compare(b.Hits, a.Hits) }},
		"prefix": {Selector{Order: ByPrefix}, func(a, b Listed) int { return a.Prefix.Compare(b.Prefix) }},
		"rank": {
			Selector{Refine: rankByLastByte},
			func(a, b Listed) int { return cmp.Compare(lastByte(a.Prefix), lastByte(b.Prefix)) },
		},
	} {
		for _, q := range selectQueries {
			want, total := tab.List(q, t0)
			if total == 0 {
				t.Fatalf("List(%+v) is empty", q)
			}
			slices.SortStableFunc(want, tt.compare)

			for _, q.Limit = range []int{0, 1, 10, 700} {
				selection := tab.Select(q, tt.selector, t0)
				count := min(cmp.Or(q.Limit, total), total)
				if !slices.Equal(selectedRows(tab, q, selection), want[:count]) || selection.Total != total {
					t.Errorf("Select(%+v) by %s differs from the first %d of %d sorted entries", q, name, count, total)
				}
			}
		}
	}
}

func TestSelectPagesMatchList(t *testing.T) {
	tab := newRandomTable(t, 500)
	for _, q := range selectQueries {
		want, _ := tab.List(q, t0)

		var got []Listed
		q.Limit = 7
		for {
			page := tab.Select(q, Selector{}, t0)
			got = append(got, selectedRows(tab, q, page)...)
			if page.Total == len(page.Matches) {
				break
			}
			q.After = page.Cursor(&page.Matches[q.Limit-1])
		}
		wantEqual(t, fmt.Sprintf("pages of %+v", q), got, want)
	}
}

func TestListOmitsSelectedEntryWhoseRecordIsReused(t *testing.T) {
	tab, _ := newTable(t)
	mustApply(t, tab, blockOfNthIPv4(1, time.Minute, t0), t0)
	selection := tab.Select(Query{}, Selector{}, t0)

	later := t0.Add(time.Hour)
	tab.Expire(later)
	mustApply(t, tab, blockOfNthIPv4(2, time.Hour, later), later)
	current := tab.Select(Query{}, Selector{}, later)
	wantEqual(t, "record of the new block", current.Matches[0].id, selection.Matches[0].id)

	rows, _ := tab.List(Query{Selected: selection}, later)
	wantEqual(t, "number of entries", len(rows), 0)
}

func TestListReusesMemoryForBatchesOfSelection(t *testing.T) {
	tab := newRandomTable(t, 500)

	arrays := map[*Listed]bool{}
	for batch := range tab.Select(Query{}, Selector{}, t0).Batches(100) {
		rows, _ := tab.List(Query{Selected: batch}, t0)
		arrays[&rows[0]] = true
	}
	wantEqual(t, "number of arrays", len(arrays), 1)
}
