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
	if !ok {
		return 0
	}
	if budget := &t.origins.origins[id].budget; budget.blockCount == 0 || !budget.hasDeferred {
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
	limit      Budget
	blockCount int

	rateUsedUntil Stamp    // time up to which earlier blocks have used up the per-minute limit
	hasDeferred   bool     // whether any of the peer's blocks is deferred
	nextAdmission wakeTime // earliest admission time of a deferred block

	stale         bool   // whether the set of deferred blocks must be recomputed
	nextRecompute uint32 // earliest time to call recompute, which is costly because it sorts all blocks
}

const stampsPerMinute = Stamp(60_000 << 16)

// reserve charges a block with timestamp s to the peer's rate limit and returns the time from which it may be enforced.
func (b *budgetState) reserve(s Stamp) (admission Stamp) {
	cost := stampsPerMinute / Stamp(max(1, b.limit.Minute))
	burst := stampsPerMinute - cost

	admission = s
	if b.rateUsedUntil > s+burst {
		admission = b.rateUsedUntil - burst
	}
	b.rateUsedUntil = max(b.rateUsedUntil, s) + cost
	return admission
}

// budgetFor returns the state of the per-peer block limit that rec counts against. It returns nil for this node's
// entries, for voided entries, and for anything but automatic blocks.
func (o *originRegistry) budgetFor(rec *record) *budgetState {
	origin := o.originOf(rec)
	if rec.isAutomatic() && rec.stamp > origin.voidUpTo && origin != o.self() {
		return &origin.budget
	}
	return nil
}

// add counts the block rec against its peer's limit, and sets flagOverBudget if rec may have to be deferred. The
// parameter at is the current time in Unix seconds. It is 0 while the state file is loading, in which case
// Table.initTrustLocked applies the limit later.
func (b *budgetState) add(rec *record, at uint32) {
	b.blockCount++
	overRate := false
	if rec.flags&flagFutureDated == 0 {
		admission := b.reserve(rec.stamp)
		overRate = admission > max(rec.stamp, stampAtUnix32(at))
	}

	mayExceed := b.blockCount > min(b.limit.Minute, b.limit.Live)
	isDeferred := overRate || b.blockCount > b.limit.Live
	if !mayExceed || !isDeferred {
		return
	}

	b.stale = true
	if at != 0 {
		rec.flags |= flagOverBudget
		b.hasDeferred = true
	}
}

func (b *budgetState) remove() {
	b.blockCount--
	b.stale = b.stale || b.blockCount >= b.limit.Live
}

// recompute determines which of a peer's blocks exceed its limit, and updates their flagOverBudget. The slice blocks
// must hold all blocks that count against the limit, oldest first. It returns the prefixes whose flag changed.
func (b *budgetState) recompute(records *recordSet, blocks []uint32, at uint32) (changed []prefixKey) {
	*b = budgetState{limit: b.limit, blockCount: len(blocks)}

	for position, id := range blocks {
		rec := records.at(id)
		isDeferred := position >= b.limit.Live
		if !isDeferred && rec.flags&flagFutureDated == 0 {
			admission := b.reserve(rec.stamp)
			isDeferred = admission > max(rec.stamp, stampAtUnix32(at))
			if isDeferred && b.nextAdmission == 0 {
				b.nextAdmission = wakeTime(ceilUnix32(admission.Time()))
			}
		}

		if isDeferred != (rec.flags&flagOverBudget != 0) {
			rec.flags ^= flagOverBudget
			changed = append(changed, rec.key())
		}
		b.hasDeferred = b.hasDeferred || isDeferred
	}

	// Sorting takes longer with more blocks, so it is done less often.
	b.nextRecompute = at + 1 + uint32(len(blocks)/50_000)
	return changed
}

// needsRecompute reports whether it is time to determine again which of the peer's blocks are deferred.
func (b *budgetState) needsRecompute(at uint32) bool {
	const maxDelay = 60 // seconds; a longer one means that the clock was set back
	if at < b.nextRecompute && b.nextRecompute-at < maxDelay {
		return false
	}
	return b.stale || b.nextAdmission.isDue(at)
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
			cmp.Compare(x.stamp, y.stamp),
			cmp.Compare(r.origins.logs[x.log].epoch, r.origins.logs[y.log].epoch),
			cmp.Compare(x.seq, y.seq),
			comparePrefixKeys(x.key(), y.key()),
		)
	})
	return list
}
