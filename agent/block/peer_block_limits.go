package block

import (
	"cmp"
	"slices"
)

// Budget limits how many of a peer's automatic blocks are enforced. The oldest blocks have priority, and the rest are
// deferred.
type Budget struct {
	Minute int // blocks admitted per minute, and also the size of the initial burst
	Live   int // maximum number of blocks enforced at the same time
}

// DefaultBudget is the default limit on the automatic blocks enforced for each peer. It is far above what a legitimate
// host produces during an attack.
var DefaultBudget = Budget{Minute: 100_000, Live: 500_000}

// OverBudget returns the number of the named peer's automatic blocks that are not enforced yet because they exceed the
// per-peer limit.
func (t *Table) OverBudget(name string) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	id, ok := t.origins.ids[name]
	if !ok || t.origins.origins[id].budget.blockCount == 0 || !t.origins.origins[id].budget.hasDeferred {
		return 0
	}

	for _, rec := range t.records.fromOrigin(id) {
		if rec.flags&flagOverBudget != 0 {
			n++
		}
	}
	return n
}

// budgetState applies the Budget to the automatic blocks of one peer. Each block has an admission time, from which it
// is enforced. That is the block's timestamp, or a later time if earlier blocks have used up the rate limit. Admission
// times depend only on timestamps, so all nodes enforce the same blocks, regardless of arrival order.
//
// An arriving block gets a provisional admission time, computed as if blocks arrived in timestamp order. If that defers
// the block, recompute later determines the exact admission times of all blocks.
type budgetState struct {
	limit         Budget
	blockCount    int
	rateUsedUntil Stamp  // time up to which earlier blocks have used up the per-minute limit
	hasDeferred   bool   // whether any of the peer's blocks is deferred
	nextAdmission uint32 // earliest admission time of a deferred block, in Unix seconds; 0 if none
	stale         bool   // whether the set of deferred blocks must be recomputed
	nextRecompute uint32 // earliest time to call recompute, which is costly because it sorts all blocks
}

const stampsPerMinute = Stamp(60_000 << 16)

// reserve charges a block with timestamp s to the peer's rate limit and returns the time from which it may be enforced.
func (q *budgetState) reserve(s Stamp) (turn Stamp) {
	each := stampsPerMinute / Stamp(max(1, q.limit.Minute))
	turn = s
	if q.rateUsedUntil > s+stampsPerMinute-each {
		turn = q.rateUsedUntil - (stampsPerMinute - each)
	}
	q.rateUsedUntil = max(q.rateUsedUntil, s) + each
	return turn
}

// budgetFor returns the state of the per-peer block limit that n counts against. It returns nil for this node's
// entries, for voided entries, and for anything but automatic blocks.
func (o *originRegistry) budgetFor(n *record) *budgetState {
	by := o.originOf(n)
	if n.isAutomatic() && n.stamp > by.voidUpTo && by != o.self() {
		return &by.budget
	}
	return nil
}

// add counts the block n against its peer's limit, and sets flagOverBudget if n may have to be deferred. The parameter
// at is the current time in Unix seconds. It is 0 while the state file is loading, in which case originTrust.initOnce
// applies the limit later.
func (q *budgetState) add(n *record, at uint32) {
	q.blockCount++
	wait := n.flags&flagFutureDated == 0 && q.reserve(n.stamp) > max(n.stamp, stampAtUnix32(at)) || q.blockCount > q.limit.Live
	if q.blockCount <= min(q.limit.Minute, q.limit.Live) || !wait {
		return
	}
	q.stale = true
	if at != 0 {
		n.flags |= flagOverBudget
		q.hasDeferred = true
	}
}

func (q *budgetState) remove() {
	q.blockCount--
	q.stale = q.stale || q.blockCount >= q.limit.Live
}

// recompute determines which of a peer's blocks exceed its limit, and updates their flagOverBudget. The slice blocks
// must hold all blocks that count against the limit, oldest first. It returns the prefixes whose flag changed.
func (q *budgetState) recompute(r *recordSet, blocks []uint32, at uint32) (changed []prefixKey) {
	q.blockCount = len(blocks)
	q.rateUsedUntil = 0
	q.hasDeferred = false
	q.nextAdmission = 0
	q.stale = false
	for position, i := range blocks {
		n := r.at(i)
		wait := position >= q.limit.Live
		if !wait && n.flags&flagFutureDated == 0 {
			turn := q.reserve(n.stamp)
			wait = turn > max(n.stamp, stampAtUnix32(at))
			if wait && q.nextAdmission == 0 {
				q.nextAdmission = ceilUnix32(turn.Time())
			}
		}
		if wait != (n.flags&flagOverBudget != 0) {
			n.flags ^= flagOverBudget
			changed = append(changed, n.key())
		}
		q.hasDeferred = q.hasDeferred || wait
	}
	q.nextRecompute = at + 1 + uint32(len(blocks)/50_000)
	return changed
}

// needsRecompute reports whether it is time to determine again which of the peer's blocks are deferred.
func (q *budgetState) needsRecompute(at uint32) bool {
	throttled := at < q.nextRecompute && q.nextRecompute-at < 60
	return !throttled && (q.stale || q.nextAdmission != 0 && at >= q.nextAdmission)
}

// budgetedBlocks returns the IDs of a peer's blocks that count against the per-peer limit, oldest first.
func (r *recordSet) budgetedBlocks(origin uint16) (list []uint32) {
	for id, rec := range r.fromOrigin(origin) {
		if r.origins.budgetFor(rec) != nil {
			list = append(list, id)
		}
	}

	slices.SortFunc(list, func(a, b uint32) int {
		x, y := r.at(a), r.at(b)
		return cmp.Or(
			cmp.Compare(x.stamp, y.stamp), cmp.Compare(r.origins.logs[x.log].epoch, r.origins.logs[y.log].epoch),
			cmp.Compare(x.seq, y.seq), comparePrefixKeys(x.key(), y.key()),
		)
	})
	return list
}
