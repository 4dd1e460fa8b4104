package block

import "time"

// This file decides which entries from peers are ignored on this node. The node that created an entry is called its
// origin. An entry is ignored if
//
//   - its origin is suspended;
//   - an OriginClear entry has voided its origin's entries up to a cutoff time;
//   - its timestamp is still ahead of the local clock; or
//   - it is an automatic block beyond the per-peer limit, called the budget.
//
// An ignored entry is not removed, so all nodes store the same entries even if their clocks, limits and suspended peers
// differ.

// Suspend stops enforcing all entries created by the named node, including its unblocks and allows. Nothing is deleted,
// so passing false as the second argument enforces them again. It reports whether the state changed.
func (t *Table) Suspend(name string, on bool, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.initTrustLocked(now)

	id, err := t.origins.add(name)
	if err != nil || t.origins.origins[id].suspended == on {
		return false
	}

	t.origins.origins[id].suspended = on
	t.refreshOriginLocked(id, now)
	t.applyOriginClearsLocked(now) // a suspended node cannot void other nodes' entries either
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

// FinishLoading applies the OriginClear entries among the loaded ones. It is needed only if a query is the first call
// after Load.
func (t *Table) FinishLoading(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.initTrustLocked(now)
}

// initTrustLocked does the checks that Load postpones because it does not know the time: it compares the timestamps of
// the loaded entries with the clock, and applies OriginClear entries and budgets. Calls after the first do nothing.
func (t *Table) initTrustLocked(now time.Time) {
	if t.trustInitialized {
		return
	}
	t.trustInitialized = true

	limit := maxValidStamp(now)
	if t.store.maxLoadedStamp <= limit {
		t.store.clock.observe(t.store.maxLoadedStamp)
	} else {
		t.store.checkLoadedStamps(limit)
	}

	t.applyOriginClearsLocked(now)
	t.applyBudgetsLocked(ceilUnix32(now))
}

// checkLoadedStamps flags the peer entries with a timestamp above limit, so that they are ignored until that time. The
// other peer records advance the hybrid clock.
func (s *entryStore) checkLoadedStamps(limit Stamp) {
	for i := range s.originClears.list {
		c := &s.originClears.list[i]
		c.futureDated = c.Stamp > limit && c.authorID != selfID
	}

	for _, rec := range s.records.all() {
		switch {
		case s.origins.isOwn(rec):
			// This node's own entries always apply.
		case rec.stamp <= limit:
			s.clock.observe(rec.stamp)
		default:
			s.counter.uncount(rec)
			rec.flags |= flagFutureDated
			s.nextSweep.schedule(activationTime(rec.stamp))
		}
	}

	s.counter.stale = true
}

// refreshOriginLocked recomputes the blocking decision for every prefix that has an entry from the given node.
func (t *Table) refreshOriginLocked(origin uint16, now time.Time) {
	t.allowSync.stale = true

	var keys []prefixKey
	for _, rec := range t.records.fromOrigin(origin) {
		keys = append(keys, rec.key())
	}
	_ = t.enforcer.refresh(ceilUnix32(now), keys...) // failed kernel updates are retried later
}

// applyOriginClearsLocked recomputes the cutoff timestamp of each node and updates the kernel. A node's entries up to
// its cutoff are void.
func (t *Table) applyOriginClearsLocked(now time.Time) {
	if len(t.store.originClears.list) == 0 {
		return
	}

	t.store.originClears.prune(now)
	cutoffs, nextDue := t.store.originClears.activateDue(now)
	t.store.nextSweep.schedule(uint32(nextDue))

	for i, origin := range t.origins.origins {
		id := uint16(i)
		if cutoffs[id] == origin.voidUpTo {
			continue
		}

		// Voided blocks do not count against the per-peer limit, so the set of deferred blocks may change. Recompute it
		// before any of the peer's blocks is enforced.
		origin.voidUpTo = cutoffs[id]
		origin.budget.stale = id != selfID // this node has no limit
		origin.budget.nextRecompute = 0    // without delay
		t.applyBudgetsLocked(ceilUnix32(now))

		t.refreshOriginLocked(id, now)
	}
}

// applyBudgetsLocked recomputes which automatic blocks are enforced for each peer that is close to or over the per-peer
// limit.
func (t *Table) applyBudgetsLocked(nowUnix uint32) {
	t.origins.lastBudgetCheck = nowUnix
	for id, origin := range t.origins.origins {
		if !origin.budget.needsRecompute(nowUnix) {
			continue
		}

		blocks := t.records.budgetedBlocks(uint16(id))
		changed := origin.budget.recompute(&t.records, blocks, nowUnix)
		_ = t.enforcer.refresh(nowUnix, changed...) // failed kernel updates are retried later
	}
}
