package block

import "time"

// EffectsOf returns what a stored unblock or allowlist entry of any node does on this one, in the form in which Apply
// reports it. isApplied is false if the table lacks the entry or ignores it; the result then lists only the blocks that
// remain.
func (t *Table) EffectsOf(e Entry, now time.Time) (result Result, isApplied bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	k := newPrefixKey(e.Prefix)
	nowUnix := ceilUnix32(now)
	origin, hasOrigin := t.origins.ids[e.Origin]
	id, isStored := t.records.find(k, entryRole(&e, origin))
	isApplied = hasOrigin && isStored && t.records.at(id).stamp >= e.Stamp && !t.origins.isIgnored(t.records.at(id))

	// Find the blocks that would apply without the entry, by ignoring it for a moment.
	if isApplied {
		t.records.at(id).flags |= flagOverBudget
	}
	overlapping := t.decider.overlappingBlocks(k, nowUnix)
	if isApplied {
		t.records.at(id).flags &^= flagOverBudget
	}

	result = Result{Entry: e, Unenforced: t.enforcer.enforcementError(k, nowUnix)}
	result.describeEffects(&t.decider, overlapping, nowUnix)
	if !isApplied {
		result = Result{Entry: e, Remaining: result.Remaining, RemainingTotal: result.RemainingTotal}
	}
	return result, isApplied
}
