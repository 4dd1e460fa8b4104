package block

import (
	"net/netip"
	"slices"
	"time"
)

// This file tells an operator's commands what their entries do to other entries and rules.

// ApplyManual is like Apply, but the result of an unblock omits the wider blocks and the feeds that an earlier unblock
// had already cancelled for the prefix.
func (t *Table) ApplyManual(e Entry, now time.Time) (Result, error) {
	return t.applyManual(e, now, noBatch)
}

func (t *Table) applyManual(e Entry, now time.Time, b *batch) (Result, error) {
	e.Local = false
	if e.Kind != Clear || !e.Prefix.IsValid() || !t.mayHaveWiderBlock(e.Prefix) {
		return t.apply(e, now, b)
	}

	before := t.CoveringBlocks(e.Prefix, now)
	result, err := t.apply(e, now, b)

	listed := len(result.Cancelled)
	result.Cancelled = slices.DeleteFunc(result.Cancelled, func(cancelled Entry) bool {
		isSame := func(old Entry) bool { return old.Prefix == cancelled.Prefix && old.Stamp == cancelled.Stamp }
		return cancelled.Prefix.Bits() <= e.Prefix.Bits() && !slices.ContainsFunc(before, isSame)
	})
	result.CancelledTotal -= listed - len(result.Cancelled)
	return result, err
}

// mayHaveWiderBlock reports whether a feed or a wider entry covers p.
func (t *Table) mayHaveWiderBlock(p netip.Prefix) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	k := newPrefixKey(p)
	covering := t.records.allCoveringRecords(k) // widest first
	hasWiderEntry := len(covering) > 0 && t.records.at(covering[0]).bits < k.bits
	return hasWiderEntry || t.decider.feeds.covers(k)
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
