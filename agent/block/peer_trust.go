package block

import "time"

// Suspend stops enforcing all entries created by the named node, including its unblocks and allows. Nothing is deleted,
// so passing false as the second argument enforces them again. It reports whether the state changed.
func (t *Table) Suspend(name string, on bool, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.initOnce(now)

	id, err := t.origins.add(name)
	if err != nil || t.origins.origins[id].suspended == on {
		return false
	}

	t.origins.origins[id].suspended = on
	t.trust.refreshOrigin(id, now)
	t.trust.applyOriginClears(now) // a suspended node cannot void other nodes' entries either
	return true
}

// Suspended returns the names of the nodes whose entries Suspend has disabled.
func (t *Table) Suspended() (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, origin := range t.origins.origins {
		if origin.suspended {
			names = append(names, origin.name)
		}
	}
	return names
}

// UnblockedBy returns the number of active blocks that the named peer has lifted since startup, by unblocking, allowing
// or voiding a node's entries. It also returns the number of blocks that are active now. Entries with a timestamp in
// the future are not counted.
func (t *Table) UnblockedBy(name string) (lifted, active int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if id, ok := t.origins.ids[name]; ok {
		lifted = t.origins.origins[id].unblockedCount
	}
	return lifted, t.counter.counts.Blocks
}

// originTrust decides which entries from peers are ignored on this node. An ignored entry is flagged, not removed, so
// all nodes store the same entries even if their clocks, per-peer limits and suspended peers differ.
type originTrust struct {
	store       *entryStore
	enforcer    *enforcer
	initialized bool
}

// initOnce checks the timestamps of loaded entries against the clock and applies the per-peer limits on automatic
// blocks. Calls after the first do nothing.
func (t *originTrust) initOnce(now time.Time) {
	if t.initialized {
		return
	}
	t.initialized = true

	store := t.store
	limit := maxValidStamp(now)
	if store.maxLoadedStamp <= limit {
		store.clock.observe(store.maxLoadedStamp)
	} else {
		t.flagFutureEntries(limit)
	}

	t.applyOriginClears(now)
	t.applyBudgets(ceilUnix32(now))
}

// flagFutureEntries flags peer entries with a timestamp above limit. They are ignored until that time.
func (t *originTrust) flagFutureEntries(limit Stamp) {
	store := t.store
	for i := range store.originClears.list {
		c := &store.originClears.list[i]
		c.futureDated = c.stamp > limit && store.originClears.authorOf(c) != 0
	}

	for _, rec := range store.records.all() {
		switch {
		case store.origins.originID(rec) == 0:
			// This node's own entries always apply.
		case rec.stamp <= limit:
			store.clock.observe(rec.stamp)
		default:
			store.counter.setCounted(rec, false)
			rec.flags |= flagFutureDated
			store.nextSweep.schedule(activationTime(rec.stamp))
		}
	}

	store.counter.stale = true
}

// refreshOrigin recomputes the blocking decision for every prefix that has an entry from the given node.
func (t *originTrust) refreshOrigin(origin uint16, now time.Time) {
	t.enforcer.allowSync.stale = true

	var keys []prefixKey
	for _, rec := range t.store.records.fromOrigin(origin) {
		keys = append(keys, rec.key())
	}
	_ = t.enforcer.refresh(ceilUnix32(now), keys...) // failed kernel updates are retried later
}

// applyOriginClears recomputes the cutoff timestamp of each node and updates the kernel. A node's entries up to its
// cutoff are void.
func (t *originTrust) applyOriginClears(now time.Time) {
	if len(t.store.originClears.list) == 0 {
		return
	}

	void := t.store.originClears.voidStamps(now, &t.store.nextSweep)
	for i, origin := range t.store.origins.origins {
		id := uint16(i)
		if void[id] == origin.voidUpTo {
			continue
		}

		// Voided blocks do not count against the per-peer limit, so the set of deferred blocks may change. Recompute it
		// before any of the peer's blocks is enforced.
		origin.voidUpTo = void[id]
		origin.budget.stale = id != 0
		origin.budget.nextRecompute = 0
		t.applyBudgets(ceilUnix32(now))

		t.refreshOrigin(id, now)
	}
}

// applyBudgets recomputes which automatic blocks are enforced for each peer that is close to or over the per-peer
// limit.
func (t *originTrust) applyBudgets(at uint32) {
	t.store.origins.lastBudgetCheck = at
	for id, origin := range t.store.origins.origins {
		if !origin.budget.needsRecompute(at) {
			continue
		}

		blocks := t.store.records.budgetedBlocks(uint16(id))
		changed := origin.budget.recompute(t.store.records, blocks, at)
		_ = t.enforcer.refresh(at, changed...) // failed kernel updates are retried later
	}
}
