package block

import (
	"net/netip"
	"time"
)

// This file tells an operator's commands what their entries do to other entries and rules.

// isNewDecision reports whether the operator's entry e differs from what operators on any node have last decided about
// its prefix. It returns false for an unblock, which changes something only if it cancels a block.
func (d *decider) isNewDecision(e *Entry, nowUnix uint32) bool {
	var latest *record
	hasAllow := false
	for id, rec := range d.records.withPrefix(newPrefixKey(e.Prefix)) {
		isAllow := d.isActiveAllow(rec, nowUnix)
		isBlock := rec.kind == Block && !rec.isAutomatic() && d.isActiveBlock(id, nowUnix)
		if (isAllow || isBlock) && (latest == nil || rec.overrides(latest)) {
			latest = rec
		}
		hasAllow = hasAllow || isAllow
	}

	switch e.Kind {
	case Clear:
		return false
	case Disallow:
		return hasAllow
	}
	added := newRecord(e)
	return latest == nil || latest.kind != added.kind || latest.scope != added.scope || latest.until != added.until
}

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

// ExemptInside returns a prefix inside p whose exemption or grace period a manual block of p would override, or the
// zero Prefix if there is none.
func (t *Table) ExemptInside(p netip.Prefix, now time.Time) netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()

	k := newPrefixKey(p)
	const isManual = false
	for _, rule := range t.decider.neverBlock.rulesInside(k, isManual) {
		if rule.Sender {
			return rule.Prefix
		}
	}

	for inner := range t.records.prefixesInside(k) {
		if _, found := t.decider.findGracePeriod(inner, StampAt(now)); found {
			return inner.prefix()
		}
	}
	return netip.Prefix{}
}
