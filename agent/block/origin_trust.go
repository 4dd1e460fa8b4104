package block

import "time"

// Suspend stops enforcing all entries of an origin, including clears and allows. If on is false, they are enforced again,
// because nothing was deleted. It reports whether this changed anything.
func (t *Table) Suspend(name string, on bool, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.boot(now)
	return t.trust.suspend(name, on, now)
}

// Suspended returns the suspended origins.
func (t *Table) Suspended() (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, o := range t.origins.list {
		if o.suspended {
			names = append(names, o.name)
		}
	}
	return names
}

// Opened returns how many standing blocks were ended by clears, allows and origin clears of another node since the start, and
// how many blocks are standing. It does not count entries whose stamp was ahead of the clock.
func (t *Table) Opened(name string) (opened, standing int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if id, ok := t.origins.ids[name]; ok {
		opened = t.origins.list[id].opened
	}
	return opened, t.tally.counts.Blocks
}

// trust decides which entries of other nodes count here. All nodes store the same entries. An entry that does not count here is
// marked, and not removed. So nodes with different clocks, budgets and suspensions still agree about what every node has said.
type trust struct {
	ledger   *ledger
	enforcer *enforcer
	booted   bool
}

// boot compares the stamps that Load brought with the clock, and applies the budgets. It does so only once.
func (t *trust) boot(now time.Time) {
	if t.booted {
		return
	}
	t.booted = true
	l, limit := t.ledger, latestAt(now)
	if l.ahead <= limit {
		l.clock.observe(l.ahead)
	} else {
		t.findEarly(limit)
	}
	t.applyClears(now)
	t.applyBudgets(unix32(now))
}

// findEarly marks the entries with a stamp above limit. They do not count until that time comes.
func (t *trust) findEarly(limit Stamp) {
	l := t.ledger
	for i := range l.clears.list {
		c := &l.clears.list[i]
		c.early = c.stamp > limit && l.clears.by(c) != 0
	}
	for i := uint32(1); i <= l.records.used; i++ {
		switch n := l.records.at(i); {
		case n.kind == 0 || l.origins.idOf(n) == 0:
		case n.stamp <= limit:
			l.clock.observe(n.stamp)
		default:
			l.tally.count(n, false)
			n.marks |= early
			l.wake.by(due(n.stamp))
		}
	}
	l.tally.stale = true
}

func (t *trust) suspend(name string, on bool, now time.Time) bool {
	id, err := t.ledger.origins.add(name)
	if err != nil || t.ledger.origins.list[id].suspended == on {
		return false
	}
	t.ledger.origins.list[id].suspended = on
	t.refresh(id, now)
	t.applyClears(now) // the origin clears of this origin no longer count, or count again
	return true
}

// refresh decides again about all prefixes with entries of an origin.
func (t *trust) refresh(origin uint16, now time.Time) {
	t.enforcer.allows.stale = true
	var keys []pkey
	t.ledger.records.eachOf(origin, func(_ uint32, n *node) { keys = append(keys, n.key()) })
	_ = t.enforcer.refresh(unix32(now), keys...) // the enforcer repeats what the Sink refuses
}

// applyClears finds out which entries are void because of origin clears.
func (t *trust) applyClears(now time.Time) {
	if len(t.ledger.clears.list) == 0 {
		return
	}
	void := t.ledger.clears.void(now, &t.ledger.wake)
	for i, o := range t.ledger.origins.list {
		id := uint16(i)
		if void[id] == o.void {
			continue
		}
		o.void = void[id]
		// There may now be room for other blocks in the budget of this origin. Find out which, before any of them is enforced.
		o.quota.stale, o.quota.next = id != 0, 0
		t.applyBudgets(unix32(now))
		t.refresh(id, now)
	}
}

// applyBudgets decides which blocks of an origin are enforced, for the origins that are near their limit.
func (t *trust) applyBudgets(at uint32) {
	t.ledger.origins.at = at
	for id, o := range t.ledger.origins.list {
		if !o.quota.due(at) {
			continue
		}
		changed := o.quota.weigh(t.ledger.records, t.ledger.records.budgeted(uint16(id)), at)
		_ = t.enforcer.refresh(at, changed...) // the enforcer tries again what the Sink refuses
	}
}
