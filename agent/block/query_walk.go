package block

import (
	"net/netip"
	"time"
)

// A Blocked is a prefix with a block, for those who count blocks.
type Blocked struct {
	Prefix netip.Prefix
	Cause  Cause
}

// walkStep is how many nodes, or prefixes of a feed, are looked at while the table is locked. That takes some milliseconds.
const walkStep = 1 << 13

// Walk calls visit with part after part of the blocks that List would return, in no order. A prefix that several entries of the same
// cause block comes once. The table can be used in the meantime; what comes or goes then may be missing. The slice is valid during the
// call only.
func (t *Table) Walk(q Query, now time.Time, visit func([]Blocked)) {
	q.Kinds = nil
	wanted, at, part := q.filter(), unix32(now), make([]Blocked, 0, walkStep)
	for from := uint32(1); from != 0; {
		part = part[:0]
		from = t.walkEntries(&q, &wanted, from, at, &part)
		visit(part)
	}
	if q.Cause != Feed && (q.Cause != NoCause || !q.Within.IsValid()) {
		return // as in List
	}
	t.mu.Lock()
	all, own := t.decider.feeds, t.origins.self().name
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

// walkEntries adds the blocks among some nodes to part. It returns the node to go on with, or 0 at the end.
func (t *Table) walkEntries(q *Query, wanted *filter, from, at uint32, part *[]Blocked) uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tally.update(at)
	match := func(i uint32, n *node) bool {
		if !wanted.has(n) || q.Origin != "" && t.origins.of(n).name != q.Origin {
			return false
		}
		if q.All {
			return true
		}
		if n.ended(at) || !n.counted {
			return false
		}
		o := t.decider.decide(n.key(), at)
		return t.decider.inEffect(i, &o, at)
	}
	for i := from; i <= t.records.used; i++ {
		if i == from+walkStep {
			return i
		}
		n := t.records.at(i)
		if match(i, n) && !t.walked(i, n, match) {
			*part = append(*part, Blocked{n.key().prefix(), n.cause})
		}
	}
	return 0
}

// walked reports whether an entry before i in the list of its prefix stands for it.
func (t *Table) walked(i uint32, n *node, match func(uint32, *node) bool) bool {
	for j := t.records.head(n.key()); j != i; {
		m := t.records.at(j)
		if m.cause == n.cause && match(j, m) {
			return true
		}
		j = m.next
	}
	return false
}

// walkFeed does what walkEntries does, for the prefixes of a feed from number from on.
func (t *Table) walkFeed(f *feed, q *Query, within *pkey, from int, at uint32, part *[]Blocked) (next int, more bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	left := walkStep
	more = !f.List.eachTouching(within, from, func(k pkey) bool {
		if left == 0 {
			return false
		}
		left--
		next = f.List.behind(k)
		if o := t.decider.decide(k, at); q.All || o.drop && o.feed == f {
			*part = append(*part, Blocked{k.prefix(), Feed})
		}
		return true
	})
	return next, more
}
