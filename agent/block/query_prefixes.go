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

	nowUnix := ceilUnix32(now)
	t.counter.recountIfStale(nowUnix)

	var found []prefixKey
	t.eachMatch(t.newFilter(q, nowUnix), func(id uint32, rec *record) {
		if q.All || t.decider.isEffective(id, nowUnix) || q.Ignored && t.decider.isOnlyIgnored(rec, nowUnix) {
			found = append(found, rec.key())
		}
	})
	found = sortUnique(found)

	list := make([]netip.Prefix, len(found))
	for i, k := range found {
		list[i] = k.prefix()
	}
	return list
}

// isOnlyIgnored reports whether rec is a block that this node ignores, but that has not ended.
func (d *decider) isOnlyIgnored(rec *record, nowUnix uint32) bool {
	origins := d.records.origins
	hasEnded := rec.isExpired(nowUnix) || rec.stamp <= origins.originOf(rec).voidUpTo
	return origins.isIgnored(rec) && !hasEnded && d.cancelledBy(rec, d.records.coveringRecords(rec.key())) == noRecord
}
