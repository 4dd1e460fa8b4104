package block

import (
	"slices"
	"time"
)

// MaxLatest is the maximum number of blocks that Latest returns.
const MaxLatest = 100

// Latest returns the newest blocks in effect, excluding feeds. It is meant for a display that polls every second. Only
// the first call scans the table; later calls rescan only if most of the cached blocks have ended.
func (t *Table) Latest(limit int, now time.Time) []Listed {
	t.mu.Lock()
	defer t.mu.Unlock()

	at := ceilUnix32(now)
	t.counter.recountIfStale(at)
	limit = min(limit, MaxLatest)

	if t.pruneRecentBlocks() < min(limit, t.counter.counts.Blocks) {
		t.counter.recentBlocks = &newestRecordCollector{records: &t.records, limit: 2 * MaxLatest}
		t.eachMatch(t.newFilter(Query{All: true}, at), t.counter.trackRecentBlock)
		t.pruneRecentBlocks()
	}

	list := []Listed{}
	if t.counter.recentBlocks == nil {
		return list
	}

	for _, recent := range t.counter.recentBlocks.list {
		if len(list) == limit {
			break
		}
		if row := t.listedRecord(recent.id, at); row.Effective { // skip blocks that expired since the last Expire call
			list = append(list, row)
		}
	}
	return list
}

// trackRecentBlock adds a record to the cache of newest blocks if it is an active block and the cache is in use.
func (c *entryCounts) trackRecentBlock(id uint32, rec *record) {
	if c.recentBlocks != nil && rec.kind == Block && rec.countedInEffect {
		c.recentBlocks.add(id)
	}
}

// pruneRecentBlocks removes inactive blocks from the cache of newest blocks, sorts the cache and returns its length.
func (t *Table) pruneRecentBlocks() int {
	c := t.counter.recentBlocks
	if c == nil {
		return 0
	}

	c.list = slices.DeleteFunc(c.list, func(cached timedRecord) bool {
		rec := t.records.at(cached.id)
		return rec.kind != Block || !rec.countedInEffect || rec.stamp != cached.stamp
	})

	slices.SortFunc(c.list, c.compare)
	c.list = slices.Compact(c.list)
	return len(c.list)
}
