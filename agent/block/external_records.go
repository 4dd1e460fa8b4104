package block

import "time"

// This file extends the table's clock and its trust in peers to replicated records that are stored elsewhere, such as
// the DNS-based allowlist entries.

// NewStamp returns a timestamp that is later than all that the table has issued or observed.
func (t *Table) NewStamp(now time.Time) Stamp {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.initTrustLocked(now)
	return t.store.clock.next(now)
}

// ObserveStamp orders all later timestamps of this node after s, which the named node has issued. If s is in the
// future, it is only remembered for ClearOrigin.
func (t *Table) ObserveStamp(origin string, s Stamp, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if s <= maxValidStamp(now) {
		t.store.clock.observe(s)
		return
	}

	if id, err := t.origins.add(origin); err == nil {
		state := t.origins.origins[id]
		state.futureStamp = max(state.futureStamp, s)
	}
}

// Ignores reports whether this node ignores what the named node has created at the time s. It does so if that node is
// suspended, if an OriginClear entry covers s, or if s is a peer's timestamp in the future.
func (t *Table) Ignores(origin string, s Stamp, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if origin != t.origins.self().name && s > maxValidStamp(now) {
		return true
	}

	id, ok := t.origins.ids[origin]
	if !ok {
		return false
	}
	state := t.origins.origins[id]

	// At startup, initTrustLocked must not run yet, because it writes to the kernel before the exemptions are known.
	voidUpTo := state.voidUpTo
	if !t.trustInitialized {
		cutoffs, _ := t.store.originClears.activateDue(now)
		voidUpTo = cutoffs[id]
	}
	return state.suspended || s <= voidUpTo
}
