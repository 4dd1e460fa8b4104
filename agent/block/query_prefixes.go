package block

import (
	"net/netip"
	"time"
)

// Prefixes returns the prefixes of the entries that List would return, sorted and deduplicated. It is much faster than
// List.
func (t *Table) Prefixes(q Query, now time.Time) []netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := ceilUnix32(now)
	t.counter.recountIfStale(at)
	var found []prefixKey
	t.eachMatch(&q, at, func(i uint32, n *record) {
		if o := t.decider.decide(n.key(), at); q.All || t.decider.inEffect(i, &o, at) {
			found = append(found, n.key())
		}
	})

	found = sortUnique(found)
	list := make([]netip.Prefix, len(found))
	for i, k := range found {
		list[i] = k.prefix()
	}
	return list
}

// eachMatch calls visit for the records that q selects, without computing their decisions. It iterates from the highest
// ID down, because those records are usually the newest.
func (t *Table) eachMatch(q *Query, at uint32, visit func(uint32, *record)) {
	wanted := q.newFilter()
	for i := t.records.maxID; i > 0; i-- {
		n := t.records.at(i)
		if wanted.matches(n) && (q.Origin == "" || t.origins.originOf(n).name == q.Origin) &&
			(q.All || !n.isExpired(at) && (n.countedInEffect || n.kind == Disallow)) {
			visit(i, n)
		}
	}
}
