package block

import (
	"cmp"
	"iter"
	"math"
	"net/netip"
	"slices"
	"time"
)

// This file selects and sorts entries in a compact form, so that only those that are returned have to be converted and
// decided on. The table is locked for one batch of entries at a time.

// An Order is a sort order for Table.Select. Entries that it ranks equally are in the order of Table.List.
type Order uint8

const (
	ByRank   Order = iota // lowest Match.Rank first; the order of Table.List, unless Selector.Refine sets ranks
	ByUntil               // earliest expiry first
	ByHits                // most log events first
	ByPrefix              // as by netip.Prefix.Compare
)

// A Selector holds the options of Table.Select.
type Selector struct {
	Order Order
	// Refine, if not nil, receives the matches in batches, and returns those to keep. It may modify the slice and set
	// ranks, and must not retain the slice. The table is not locked during the call.
	Refine func([]Match) []Match
}

// A Match refers to a stored entry or to a prefix of a feed. It has no pointers, because there may be a million.
type Match struct {
	Rank uint64

	stamp  Stamp
	hi, lo uint64 // as in prefixKey
	id     uint32 // record ID, or noRecord for a prefix of a feed
	source uint16 // index into Selection.origins, or into Selection.feeds
	bits   uint8
	kind   Kind
}

// Prefix returns the prefix of the entry.
func (m *Match) Prefix() netip.Prefix { return m.key().prefix() }

func (m *Match) key() prefixKey { return prefixKey{m.hi, m.lo, m.bits} }

func (m *Match) isFromFeed() bool { return m.id == noRecord }

// A Selection is the result of Table.Select. To get its entries, pass it to Table.List as Query.Selected.
type Selection struct {
	Matches []Match // the first matches, up to the limit of the query
	Total   int     // number of all matches; after a cursor, it only indicates whether more follow

	origins []string // names of the nodes, by ID
	feeds   feedSet
	rows    []Listed // the last result of Table.List, whose memory the next one reuses
}

// Batches iterates over the selection in parts of up to n matches. A part, and the entries that Table.List returns for
// it, are valid only until the next part.
func (s *Selection) Batches(n int) iter.Seq[*Selection] {
	return func(yield func(*Selection) bool) {
		part := &Selection{origins: s.origins, feeds: s.feeds}
		for matches := range slices.Chunk(s.Matches, n) {
			part.Matches = matches
			part.Total = len(matches)
			if !yield(part) {
				return
			}
		}
	}
}

// Cursor returns the position directly after m in the order of Table.List.
func (s *Selection) Cursor(m *Match) Cursor {
	if m.isFromFeed() {
		entry := s.feeds[m.source].entry(m.key())
		return entry.Cursor()
	}
	return Cursor{Stamp: m.stamp, Prefix: m.Prefix(), Kind: m.kind, Origin: s.origins[m.source]}
}

// Select finds the entries that match q in one scan, and returns the first q.Limit of them in the given order. Entries
// that are added or removed meanwhile may be missed. A cursor in q always refers to the order of List.
func (t *Table) Select(q Query, selector Selector, now time.Time) *Selection {
	c := &matchCollector{Selection: new(Selection), Selector: selector, limit: q.Limit}
	filter := t.newFilter(q, ceilUnix32(now))

	var lastID uint32
	t.withLock(func() {
		t.counter.recountIfStale(filter.nowUnix)
		if q.After.Feed == "" { // a cursor that names a feed is past the stored entries
			lastID = t.records.maxID
		}
		if filter.includesFeeds() {
			c.feeds = t.decider.feeds
		}
	})

	// The records with the highest IDs are usually the newest.
	var batch []Match
	for lastID != noRecord {
		batch, lastID = t.matchEntries(filter, c, lastID, batch[:0])
		c.add(batch)
	}
	t.selectFeeds(filter, c)

	c.truncate()
	slices.SortFunc(c.Matches, c.compare)
	return c.Selection
}

// matchEntries examines one batch of records from lastID down, and appends the matching ones to batch. It also returns
// the ID at which to continue, or noRecord at the end.
func (t *Table) matchEntries(filter *queryFilter, c *matchCollector, lastID uint32, batch []Match) ([]Match, uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, origin := range t.origins.origins[len(c.origins):] { // a node keeps its ID
		c.origins = append(c.origins, origin.name)
	}

	nextID := lastID - min(lastID, walkBatchSize)
	for id := lastID; id > nextID; id-- {
		rec := t.records.at(id)
		if !t.records.isAfter(filter.After, timedRecord{rec.stamp, id}) || !filter.matches(rec) {
			continue
		}
		batch = append(batch, Match{
			Rank:   c.Order.rank(rec.until, t.records.hitsOf(rec)),
			stamp:  rec.stamp,
			hi:     rec.hi,
			lo:     rec.lo,
			id:     id,
			source: t.origins.originID(rec),
			bits:   rec.bits,
			kind:   rec.kind,
		})
	}
	return batch, nextID
}

// hitsOf returns the value of Entry.Hits for rec.
func (r *recordSet) hitsOf(rec *record) uint32 {
	if rec.has(flagDNSBLOnly) {
		return rec.hits & math.MaxUint16
	}
	return r.evidenceOf(rec).hits
}

// selectFeeds adds the matching prefixes of the collector's feeds.
func (t *Table) selectFeeds(filter *queryFilter, c *matchCollector) {
	// On later pages in the order of List, it is enough to know that more entries follow.
	isLaterPage := filter.After != Cursor{} && c.Order == ByRank && c.Refine == nil
	isComplete := func() bool { return isLaterPage && c.limit > 0 && c.Total > c.limit }

	var blocked []Blocked
	var batch []Match
	for i, feed := range c.feeds {
		for from := feed.firstAfter(filter.After); from != endOfFeed && !isComplete(); {
			blocked, from = t.walkFeed(filter, feed, from, blocked[:0])

			batch = batch[:0]
			for _, b := range blocked {
				k := newPrefixKey(b.Prefix)
				rank := c.Order.rank(ceilUnix32(feed.listedUntil(k)), 0)
				batch = append(batch, Match{Rank: rank, hi: k.hi, lo: k.lo, source: uint16(i), bits: k.bits})
			}
			c.add(batch)
		}
	}
}

// rank returns the value of Match.Rank for an entry with the given expiry and number of log events.
func (o Order) rank(until, hits uint32) uint64 {
	switch {
	case o == ByUntil && until == noExpiry:
		return math.MaxUint64
	case o == ByUntil:
		return uint64(until)
	case o == ByHits:
		return math.MaxUint64 - uint64(hits)
	}
	return 0
}

// listSelected returns the entries of filter.Selected, except those that no longer match.
func (t *Table) listSelected(filter *queryFilter) []Listed {
	list := slices.Grow(filter.Selected.rows[:0], len(filter.Selected.Matches))
	for _, m := range filter.Selected.Matches {
		var row Listed
		if m.isFromFeed() {
			row = t.listedFeedPrefix(filter.Selected.feeds[m.source], m.key(), filter.nowUnix)
		} else {
			// The record may have been removed, and its ID reused.
			rec := t.records.at(m.id)
			isSame := rec.kind == m.kind && rec.key() == m.key() && t.origins.originID(rec) == m.source
			if !isSame || !filter.matches(rec) {
				continue
			}
			row = t.listedRecord(m.id, filter.nowUnix)
		}

		if row.Effective || filter.All {
			list = append(list, row)
		}
	}

	filter.Selected.rows = list
	return list
}

// A matchCollector keeps the first matches in its order. It holds at most about twice its limit.
type matchCollector struct {
	*Selection
	Selector
	limit int    // 0 means no limit
	bound *Match // the best match that has been discarded, or nil
}

// add offers a batch of matches to the collector.
func (c *matchCollector) add(batch []Match) {
	if c.Refine != nil {
		batch = c.Refine(batch)
	}
	c.Total += len(batch)

	// Double the capacity. The smaller steps of append would leave four times the final size as garbage.
	if cap(c.Matches)-len(c.Matches) < len(batch) {
		c.Matches = slices.Grow(c.Matches, len(c.Matches)+len(batch))
	}
	for _, m := range batch {
		if c.bound == nil || c.compare(m, *c.bound) < 0 {
			c.Matches = append(c.Matches, m)
		}
	}
	if len(c.Matches)/2 > c.limit {
		c.truncate()
	}
}

// truncate discards the matches beyond the limit, and leaves the others in no particular order.
func (c *matchCollector) truncate() {
	if c.limit == 0 || len(c.Matches) <= c.limit {
		return
	}
	quickselect(c.Matches, c.limit, c.compare)
	c.bound = new(c.Matches[c.limit])
	c.Matches = c.Matches[:c.limit]
}

// compare orders two matches by the collector's order, and then like Table.List.
func (c *matchCollector) compare(a, b Match) int {
	if c.Order == ByPrefix && a.key() != b.key() {
		return a.Prefix().Compare(b.Prefix())
	}

	switch {
	case a.Rank != b.Rank:
		return cmp.Compare(a.Rank, b.Rank)
	case a.stamp != b.stamp: // this also puts the prefixes of feeds last, whose matches have no timestamp
		return cmp.Compare(b.stamp, a.stamp)
	case a.isFromFeed() && b.isFromFeed():
		return cmp.Or(cmp.Compare(a.source, b.source), comparePrefixKeys(a.key(), b.key()))
	}
	return compareCursors(c.Cursor(&a), c.Cursor(&b))
}
