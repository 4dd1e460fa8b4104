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

	nowUnix := ceilUnix32(now)
	t.counter.recountIfStale(nowUnix)
	limit = min(limit, MaxLatest)

	// Refill the cache if too few of its blocks are left. Between calls, trackRecentBlock adds the new blocks.
	cached := t.pruneRecentBlocks()
	if cached < min(limit, t.counter.counts.Blocks) {
		t.counter.recentBlocks = &newestRecordCollector{records: &t.records, limit: 2 * MaxLatest}
		t.eachMatch(t.newFilter(Query{All: true}, nowUnix), t.counter.trackRecentBlock)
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
		row := t.listedRecord(recent.id, nowUnix)
		if row.Effective { // the block may have expired since the last Expire call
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
	cache := t.counter.recentBlocks
	if cache == nil {
		return 0
	}

	cache.list = slices.DeleteFunc(cache.list, func(cached timedRecord) bool {
		// The timestamp differs if the record has been replaced, or its ID reused.
		rec := t.records.at(cached.id)
		return rec.kind != Block || !rec.countedInEffect || rec.stamp != cached.stamp
	})

	slices.SortFunc(cache.list, cache.compare)
	cache.list = slices.Compact(cache.list)
	return len(cache.list)
}
