package block

import (
	"slices"
	"time"
)

// MaxLatest is the most blocks that Latest returns.
const MaxLatest = 100

// Latest returns the newest blocks in effect, without those of feeds. It is for a screen that asks each second: only the first call
// walks over the table, and others do if most of the newest blocks have ended since the last one.
func (t *Table) Latest(limit int, now time.Time) []Listed {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := unix32(now)
	t.tally.update(at)
	limit = min(limit, MaxLatest)
	if t.cleanRecent() < min(limit, t.tally.counts.Blocks) {
		t.tally.recent = &newest{records: &t.records, limit: 2 * MaxLatest}
		t.each(&Query{All: true}, at, t.tally.noteRecent)
		t.cleanRecent()
	}
	list := []Listed{}
	if t.tally.recent == nil {
		return list
	}
	for _, s := range t.tally.recent.list {
		if len(list) == limit {
			break
		}
		o := t.decider.decide(t.records.at(s.i).key(), at)
		if t.decider.inEffect(s.i, &o, at) { // otherwise it has ended since the last Expire
			list = append(list, Listed{t.records.entry(s.i), true, o.rule})
		}
	}
	return list
}

// noteRecent adds a node, if it is a block that counts and somebody wants to know the newest ones.
func (c *tally) noteRecent(i uint32, n *node) {
	if c.recent != nil && n.kind == Block && n.counted {
		c.recent.add(i)
	}
}

// cleanRecent removes what does not count any more from the newest blocks, sorts them, and returns how many there are.
func (t *Table) cleanRecent() int {
	c := t.tally.recent
	if c == nil {
		return 0
	}
	c.list = slices.DeleteFunc(c.list, func(s stamped) bool {
		n := t.records.at(s.i)
		return n.kind != Block || !n.counted || n.stamp != s.stamp
	})
	slices.SortFunc(c.list, c.compare)
	c.list = slices.Compact(c.list)
	return len(c.list)
}
