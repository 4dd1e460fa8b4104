package block

import (
	"net/netip"
	"slices"
	"time"
)

// Prefixes returns the prefixes of the entries that List would return, sorted and without duplicates. It is much faster.
func (t *Table) Prefixes(q Query, now time.Time) []netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := unix32(now)
	t.tally.update(at)
	var found []pkey
	t.each(&q, at, func(i uint32, n *node) {
		if o := t.decider.decide(n.key(), at); q.All || t.decider.inEffect(i, &o, at) {
			found = append(found, n.key())
		}
	})
	slices.SortFunc(found, comparePkey)
	found = slices.Compact(found)
	list := make([]netip.Prefix, len(found))
	for i, k := range found {
		list[i] = k.prefix()
	}
	return list
}

// each calls visit for the entries that q selects, in effect or not. It begins with the last node, because the last ones are
// mostly the newest.
func (t *Table) each(q *Query, at uint32, visit func(uint32, *node)) {
	wanted := q.filter()
	for i := t.records.used; i > 0; i-- {
		n := t.records.at(i)
		if wanted.has(n) && (q.Origin == "" || t.origins.of(n).name == q.Origin) &&
			(q.All || !n.ended(at) && (n.counted || n.kind == Disallow)) {
			visit(i, n)
		}
	}
}
