package block

import (
	"net/netip"
	"time"
)

// A Blocked is a blocked prefix and the cause of its block. Table.Walk reports these values.
type Blocked struct {
	Prefix netip.Prefix
	Cause  Cause
}

// endOfFeed is the index that walkFeed returns after the last batch.
const endOfFeed = -1

// walkBatchSize is the number of records or feed prefixes examined per acquisition of the table lock. A batch takes a
// few milliseconds.
const walkBatchSize = 1 << 13

// Walk calls visit with successive batches of the blocks that List would return, in no particular order. A prefix
// blocked by several entries with the same cause is reported once. The table remains usable during the walk, and
// entries added or removed meanwhile may be missed. The slice passed to visit is valid only during the call.
func (t *Table) Walk(q Query, now time.Time, visit func([]Blocked)) {
	q.Kinds = nil // blocks only
	filter := t.newFilter(q, ceilUnix32(now))

	// Walk the stored entries, and then the feeds (external blocklists).
	batch := make([]Blocked, 0, walkBatchSize)
	for from := uint32(firstRecordID); from != noRecord; {
		batch, from = t.walkEntries(filter, from, batch[:0])
		visit(batch)
	}

	t.mu.Lock()
	feeds := t.decider.feeds
	includesFeeds := filter.includesFeeds()
	t.mu.Unlock()
	if !includesFeeds {
		return
	}

	for _, feed := range feeds {
		for from := 0; from != endOfFeed; {
			batch, from = t.walkFeed(filter, feed, from, batch[:0])
			visit(batch)
		}
	}
}

// walkEntries examines one batch of records and appends the matching blocks to batch. It also returns the record ID at
// which to continue, or noRecord at the end.
func (t *Table) walkEntries(filter *queryFilter, from uint32, batch []Blocked) ([]Blocked, uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.counter.recountIfStale(filter.nowUnix)
	for id := from; id <= t.records.maxID; id++ {
		if id == from+walkBatchSize {
			return batch, id
		}
		rec := t.records.at(id)
		if filter.matches(rec) && t.firstMatchLike(rec, filter) == id { // skip duplicates
			batch = append(batch, Blocked{rec.key().prefix(), rec.cause})
		}
	}
	return batch, noRecord
}

// firstMatchLike returns the ID of the first record that List would return and that has the same prefix and cause as
// rec, or noRecord. Walk reports only that record, which removes duplicates.
func (t *Table) firstMatchLike(rec *record, filter *queryFilter) uint32 {
	for id, other := range t.records.withPrefix(rec.key()) {
		if other.cause != rec.cause || !filter.matches(other) {
			continue
		}
		if filter.All || t.decider.isEffective(id, filter.nowUnix) {
			return id
		}
	}
	return noRecord
}

// walkFeed examines one batch of a feed's prefixes, starting at the given index, and appends the matching ones to
// batch. It also returns the index at which to continue, or endOfFeed.
func (t *Table) walkFeed(filter *queryFilter, feed *activeFeed, from int, batch []Blocked) ([]Blocked, int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	examined := 0
	for i, k := range feed.List.overlapping(filter.within, from) {
		if examined == walkBatchSize {
			return batch, i
		}
		examined++

		if filter.All || feed.decides(t.decider.decide(k, filter.nowUnix)) {
			batch = append(batch, Blocked{k.prefix(), Feed})
		}
	}
	return batch, endOfFeed
}
