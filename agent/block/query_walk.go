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

// walkBatchSize is the number of records or feed prefixes examined per acquisition of the table lock. A batch takes a
// few milliseconds.
const walkBatchSize = 1 << 13

// Walk calls visit with successive batches of the blocks that List would return, in no particular order. A prefix
// blocked by several entries with the same cause is reported once. The table remains usable during the walk, and
// entries added or removed meanwhile may be missed. The slice passed to visit is valid only during the call.
func (t *Table) Walk(q Query, now time.Time, visit func([]Blocked)) {
	q.Kinds = nil
	wanted := q.newFilter()
	at := ceilUnix32(now)
	part := make([]Blocked, 0, walkBatchSize)
	for from := uint32(1); from != 0; {
		part = part[:0]
		from = t.walkEntries(&q, &wanted, from, at, &part)
		visit(part)
	}
	if q.Cause != Feed && (q.Cause != NoCause || !q.Within.IsValid()) {
		return // as in Table.List, skip feeds unless q filters by cause or prefix
	}
	t.mu.Lock()
	all := t.decider.feeds
	own := t.origins.self().name
	t.mu.Unlock()
	if q.Origin != "" && q.Origin != own {
		return
	}
	for _, f := range all {
		for from, more := 0, true; more; {
			part = part[:0]
			from, more = t.walkFeed(f, &q, wanted.within, from, at, &part)
			visit(part)
		}
	}
}

// walkEntries examines one batch of records and appends the matching blocks to *part. It returns the record ID at which
// to continue, or 0 at the end.
func (t *Table) walkEntries(q *Query, wanted *queryFilter, from, at uint32, part *[]Blocked) uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counter.recountIfStale(at)
	match := func(i uint32, n *record) bool {
		if !wanted.matches(n) || q.Origin != "" && t.origins.originOf(n).name != q.Origin {
			return false
		}
		if q.All {
			return true
		}
		if n.isExpired(at) || !n.countedInEffect {
			return false
		}
		o := t.decider.decide(n.key(), at)
		return t.decider.inEffect(i, &o, at)
	}
	for i := from; i <= t.records.maxID; i++ {
		if i == from+walkBatchSize {
			return i
		}
		n := t.records.at(i)
		if match(i, n) && !t.hasEarlierMatch(i, n, match) {
			*part = append(*part, Blocked{n.key().prefix(), n.cause})
		}
	}
	return 0
}

// hasEarlierMatch reports whether a matching record with the same prefix and cause precedes record i in the prefix's
// linked list.
func (t *Table) hasEarlierMatch(i uint32, n *record, match func(uint32, *record) bool) bool {
	for j := t.records.firstRecord(n.key()); j != i; {
		m := t.records.at(j)
		if m.cause == n.cause && match(j, m) {
			return true
		}
		j = m.next
	}
	return false
}

// walkFeed examines one batch of a feed's prefixes, starting at the given index, and appends the matching ones to
// *part. It returns the index at which to continue, and whether any prefixes remain.
func (t *Table) walkFeed(f *activeFeed, q *Query, within *prefixKey, from int, at uint32, part *[]Blocked) (next int, more bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	left := walkBatchSize
	more = !f.List.eachOverlapping(within, from, func(k prefixKey) bool {
		if left == 0 {
			return false
		}
		left--
		next = f.List.indexAfter(k)
		if o := t.decider.decide(k, at); q.All || o.drop && o.feed == f {
			*part = append(*part, Blocked{k.prefix(), Feed})
		}
		return true
	})
	return next, more
}
