package block

import (
	"cmp"
	"slices"
	"time"
)

// This file limits the damage that one faulty or compromised peer can do with automatic blocks. All of its blocks are
// stored, but only some are enforced. The others are deferred, which flagOverBudget marks.
//
// For example, with a limit of 60 per minute, a peer creates 100 blocks in the same instant. The first 60 are enforced
// at once, and the others follow at one per second.

// Budget limits how many of a peer's automatic blocks are enforced. The oldest blocks have priority, and the rest are
// deferred.
type Budget struct {
	Minute int // blocks admitted per minute, and also the size of the initial burst
	Live   int // maximum number of blocks enforced at the same time
}

// DefaultBudget is the default limit on the automatic blocks enforced for each peer. It is far above what a legitimate
// host produces during an attack.
var DefaultBudget = Budget{Minute: 100_000, Live: 500_000}

// AdmitsAll reports whether it is certain that none of a peer's automatic blocks is deferred, given their number and
// their newest timestamp.
func (b Budget) AdmitsAll(count int, newest Stamp, now time.Time) bool {
	if count > b.Live {
		return false
	}
	if count <= b.Minute {
		return true
	}

	// At worst, all blocks have the newest timestamp.
	delay := time.Minute * time.Duration(count-b.Minute+1) / time.Duration(b.Minute)
	return newest.Time().Add(delay + time.Second).Before(now)
}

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
		if rec.has(flagOverBudget) {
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

const stampsPerMinute = Stamp(60_000 << stampCounterBits)

// reserve charges a block to the peer's rate limit, and returns the time from which it may be enforced.
//
// This is a token bucket in the form of the generic cell rate algorithm: each block moves rateUsedUntil forward by its
// share of a minute, and has to wait if that time is already about a minute ahead of it.
func (b *budgetState) reserve(stamp Stamp) (admission Stamp) {
	cost := stampsPerMinute / Stamp(max(1, b.limit.Minute))
	burst := stampsPerMinute - cost

	admission = stamp
	if b.rateUsedUntil > stamp+burst {
		admission = b.rateUsedUntil - burst
	}
	b.rateUsedUntil = max(b.rateUsedUntil, stamp) + cost
	return admission
}

// budgetFor returns the state of the per-peer block limit that rec counts against. It returns nil for this node's
// entries, for voided entries, and for anything but automatic blocks.
func (reg *originRegistry) budgetFor(rec *record) *budgetState {
	origin := reg.originOf(rec)
	if rec.isAutomatic() && rec.stamp > origin.voidUpTo && origin != reg.self() {
		return &origin.budget
	}
	return nil
}

// admitOrDefer counts the block rec against its peer's limit, and sets flagOverBudget if rec may have to be deferred.
// While the state file is loading, nowUnix is 0 and no flag is set; Table.initTrustLocked applies the limit later.
func (b *budgetState) admitOrDefer(rec *record, nowUnix uint32) {
	b.blockCount++
	overRate := false
	if !rec.has(flagFutureDated) {
		admission := b.reserve(rec.stamp)
		// Blocks that all fit into the initial burst are within the rate limit, in whatever order they have arrived.
		overRate = b.blockCount > b.limit.Minute && admission > max(rec.stamp, stampAtUnix32(nowUnix))
	}
	if !overRate && b.blockCount <= b.limit.Live {
		return
	}

	b.stale = true
	if nowUnix != 0 { // the state file has been loaded
		rec.flags |= flagOverBudget
		b.hasDeferred = true
	}
}

// remove stops counting a block. If the peer was at its limit, a deferred block may take the free place.
func (b *budgetState) remove() {
	b.blockCount--
	b.stale = b.stale || b.blockCount >= b.limit.Live
}

// recompute determines which of a peer's blocks exceed its limit, and updates their flagOverBudget. The slice blocks
// must hold all blocks that count against the limit, oldest first. It returns the prefixes whose flag changed.
func (b *budgetState) recompute(records *recordSet, blocks []uint32, nowUnix uint32) (changed []prefixKey) {
	*b = budgetState{limit: b.limit, blockCount: len(blocks)}

	for position, id := range blocks {
		rec := records.at(id)
		isDeferred := position >= b.limit.Live // too many older blocks are enforced already
		if !isDeferred && !rec.has(flagFutureDated) {
			admission := b.reserve(rec.stamp)
			isDeferred = admission > max(rec.stamp, stampAtUnix32(nowUnix))
			if isDeferred && b.nextAdmission == notScheduled {
				b.nextAdmission = wakeTime(ceilUnix32(admission.Time()))
			}
		}

		if isDeferred != rec.has(flagOverBudget) {
			rec.flags ^= flagOverBudget
			changed = append(changed, rec.key())
		}
		b.hasDeferred = b.hasDeferred || isDeferred
	}

	// Sorting takes longer with more blocks, so it is done less often.
	const blocksPerSecondOfDelay = 50_000
	b.nextRecompute = nowUnix + 1 + uint32(len(blocks)/blocksPerSecondOfDelay)
	return changed
}

// needsRecompute reports whether it is time to determine again which of the peer's blocks are deferred.
func (b *budgetState) needsRecompute(nowUnix uint32) bool {
	const maxDelay = 60 // seconds; a longer one means that the clock was set back
	if nowUnix < b.nextRecompute && b.nextRecompute-nowUnix < maxDelay {
		return false
	}
	return b.stale || b.nextAdmission.isDue(nowUnix)
}

// budgetedBlocks returns the IDs of a peer's blocks that count against the per-peer limit, oldest first.
func (r *recordSet) budgetedBlocks(origin uint16) (list []uint32) {
	for id, rec := range r.fromOrigin(origin) {
		if r.origins.budgetFor(rec) != nil {
			list = append(list, id)
		}
	}

	slices.SortFunc(list, func(idA, idB uint32) int {
		a, b := r.at(idA), r.at(idB)
		return cmp.Or(
			cmp.Compare(a.stamp, b.stamp),
			cmp.Compare(r.origins.logs[a.log].epoch, r.origins.logs[b.log].epoch),
			cmp.Compare(a.seq, b.seq),
			comparePrefixKeys(a.key(), b.key()),
		)
	})
	return list
}
