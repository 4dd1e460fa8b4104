package block

import "time"

// Suspend stops enforcing all entries created by the named node, including its unblocks and allows. Nothing is deleted,
// so passing false as the second argument enforces them again. It reports whether the state changed.
func (t *Table) Suspend(name string, on bool, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.initOnce(now)
	return t.trust.suspend(name, on, now)
}

// Suspended returns the names of the nodes whose entries Suspend has disabled.
func (t *Table) Suspended() (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, o := range t.origins.origins {
		if o.suspended {
			names = append(names, o.name)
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
	l := t.store
	limit := maxValidStamp(now)
	if l.maxLoadedStamp <= limit {
		l.clock.observe(l.maxLoadedStamp)
	} else {
		t.flagFutureEntries(limit)
	}
	t.applyOriginClears(now)
	t.applyBudgets(ceilUnix32(now))
}

// flagFutureEntries flags peer entries with a timestamp above limit. They are ignored until that time.
func (t *originTrust) flagFutureEntries(limit Stamp) {
	l := t.store
	for i := range l.originClears.list {
		c := &l.originClears.list[i]
		c.futureDated = c.stamp > limit && l.originClears.authorOf(c) != 0
	}
	for i := uint32(1); i <= l.records.maxID; i++ {
		switch n := l.records.at(i); {
		case n.kind == 0 || l.origins.originID(n) == 0:
		case n.stamp <= limit:
			l.clock.observe(n.stamp)
		default:
			l.counter.setCounted(n, false)
			n.flags |= flagFutureDated
			l.nextSweep.schedule(activationTime(n.stamp))
		}
	}
	l.counter.stale = true
}

func (t *originTrust) suspend(name string, on bool, now time.Time) bool {
	id, err := t.store.origins.add(name)
	if err != nil || t.store.origins.origins[id].suspended == on {
		return false
	}
	t.store.origins.origins[id].suspended = on
	t.refreshOrigin(id, now)
	t.applyOriginClears(now) // a suspended node cannot void other nodes' entries either
	return true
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
	for i, o := range t.store.origins.origins {
		id := uint16(i)
		if void[id] == o.voidUpTo {
			continue
		}
		o.voidUpTo = void[id]
		// Voided blocks do not count against the per-peer limit, so the set of deferred blocks may change. Recompute it
		// before any of the peer's blocks is enforced.
		o.budget.stale, o.budget.nextRecompute = id != 0, 0
		t.applyBudgets(ceilUnix32(now))
		t.refreshOrigin(id, now)
	}
}

// applyBudgets recomputes which automatic blocks are enforced for each peer that is close to or over the per-peer
// limit.
func (t *originTrust) applyBudgets(at uint32) {
	t.store.origins.lastBudgetCheck = at
	for id, o := range t.store.origins.origins {
		if !o.budget.needsRecompute(at) {
			continue
		}
		changed := o.budget.recompute(t.store.records, t.store.records.budgetedBlocks(uint16(id)), at)
		_ = t.enforcer.refresh(at, changed...) // failed kernel updates are retried later
	}
}
