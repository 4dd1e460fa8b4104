package block

import (
	"cmp"
	"slices"
)

// Budget is how many automatic blocks of another node are enforced. The oldest ones have priority, and the others wait.
type Budget struct {
	Minute int // how many at once, and how many more in each minute after that
	Live   int // how many in total
}

// DefaultBudget is far above what one honest host sees in an attack.
var DefaultBudget = Budget{Minute: 100_000, Live: 500_000}

// OverBudget returns how many automatic blocks of an origin are not enforced yet, because there are too many.
func (t *Table) OverBudget(name string) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	id, ok := t.origins.ids[name]
	if !ok || t.origins.list[id].quota.blocks == 0 || !t.origins.list[id].quota.waits {
		return 0
	}
	t.records.eachOf(id, func(_ uint32, b *node) { n += b2i(b.marks&over != 0) })
	return n
}

// quota applies the Budget to the automatic blocks of another origin. Each block has a turn, which is the time from which on it
// is enforced. This is its stamp, or later if too many blocks have earlier stamps. So all nodes of a cluster enforce the same
// blocks, in whatever order these arrive.
//
// A block that arrives gets a turn at once, as if all blocks that arrived before it had earlier stamps. If it must wait by this
// turn, weigh finds out the exact turns of all blocks.
type quota struct {
	limit  Budget
	blocks int
	used   Stamp  // the rate is used up until this time
	waits  bool   // some blocks are marked as over
	turn   uint32 // the turn of the next of these blocks, in seconds since 1970; 0: no block waits for a time
	stale  bool   // weigh must be called
	next   uint32 // weigh must not be called before this second, because it sorts all blocks
}

const minute = Stamp(60_000 << 16)

// take counts a block with stamp s, and returns its turn.
func (q *quota) take(s Stamp) (turn Stamp) {
	each := minute / Stamp(max(1, q.limit.Minute))
	if turn = s; q.used > s+minute-each {
		turn = q.used - (minute - each)
	}
	q.used = max(q.used, s) + each
	return turn
}

// quotaOf returns the quota in which n counts. It is nil for entries of this node, for entries that an origin clear made void,
// and for everything but automatic blocks.
func (o *origins) quotaOf(n *node) *quota {
	by := o.of(n)
	if n.automatic() && n.stamp > by.void && by != o.self() {
		return &by.quota
	}
	return nil
}

// add counts n, and marks it as over if it may have to wait. at is the time in seconds since 1970. While the state file is read,
// at is 0, and trust.boot weighs the blocks later.
func (q *quota) add(n *node, at uint32) {
	q.blocks++
	wait := n.marks&early == 0 && q.take(n.stamp) > max(n.stamp, stamp32(at)) || q.blocks > q.limit.Live
	if q.blocks <= min(q.limit.Minute, q.limit.Live) || !wait {
		return
	}
	if q.stale = true; at != 0 {
		n.marks |= over
		q.waits = true
	}
}

func (q *quota) remove() {
	q.blocks--
	q.stale = q.stale || q.blocks >= q.limit.Live
}

// weigh finds out which blocks must wait, and marks them as over. blocks must have all blocks that count, the oldest first. It
// returns the prefixes whose mark has changed.
func (q *quota) weigh(r *records, blocks []uint32, at uint32) (changed []pkey) {
	q.blocks, q.used, q.waits, q.turn, q.stale = len(blocks), 0, false, 0, false
	for place, i := range blocks {
		n := r.at(i)
		wait := place >= q.limit.Live
		if !wait && n.marks&early == 0 {
			turn := q.take(n.stamp)
			if wait = turn > max(n.stamp, stamp32(at)); wait && q.turn == 0 {
				q.turn = unix32(turn.Time())
			}
		}
		if wait != (n.marks&over != 0) {
			n.marks ^= over
			changed = append(changed, n.key())
		}
		q.waits = q.waits || wait
	}
	q.next = at + 1 + uint32(len(blocks)/50_000)
	return changed
}

// due reports whether weigh must be called now.
func (q *quota) due(at uint32) bool {
	soon := at < q.next && q.next-at < 60
	return !soon && (q.stale || q.turn != 0 && at >= q.turn)
}

// budgeted returns the nodes that count in the quota of an origin, the oldest first.
func (r *records) budgeted(origin uint16) (list []uint32) {
	r.eachOf(origin, func(i uint32, n *node) {
		if r.origins.quotaOf(n) != nil {
			list = append(list, i)
		}
	})
	slices.SortFunc(list, func(a, b uint32) int {
		x, y := r.at(a), r.at(b)
		return cmp.Or(
			cmp.Compare(x.stamp, y.stamp), cmp.Compare(r.origins.logs[x.log].epoch, r.origins.logs[y.log].epoch),
			cmp.Compare(x.seq, y.seq), comparePkey(x.key(), y.key()),
		)
	})
	return list
}
