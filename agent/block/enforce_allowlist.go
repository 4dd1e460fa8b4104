package block

import (
	"net/netip"
	"slices"
)

// An Allower is a packet filter (Sink) that also rate-limits new connections, and therefore needs the list of exempt
// addresses. The block table is locked while SetAllowed runs.
type Allower interface {
	// SetAllowed replaces the list of exempt prefixes, which consists of the never-block rules and the active allows.
	// Each prefix exempts all of its addresses. The list does not reflect blocks.
	SetAllowed(list []netip.Prefix) error
}

// allowlistSync keeps the kernel's list of prefixes that are exempt from rate limits up to date. It tracks the IDs of
// allow records, so that it does not have to search for them among a million blocks.
type allowlistSync struct {
	decider   *decider
	sink      Allower // nil if the packet filter takes no allowlist
	recordIDs map[uint32]struct{}

	stale      bool     // whether the kernel's copy of the allowlist is out of date
	nextExpiry wakeTime // earliest expiry in the allowlist last sent
	lastPushed uint32   // when the allowlist was last sent, in Unix seconds
}

// allowlistThrottleSize is the number of allows above which the allowlist is sent to the kernel at most once per
// second. Otherwise a bulk request with 50,000 allows would send it 50,000 times.
const allowlistThrottleSize = 1000

func newAllowlistSync(d *decider, sink Sink) allowlistSync {
	to, _ := sink.(Allower)
	return allowlistSync{decider: d, sink: to, recordIDs: map[uint32]struct{}{}, stale: true}
}

// trackAdded must be called for every record that is stored.
func (a *allowlistSync) trackAdded(id uint32, rec *record) {
	if rec.isAllowOrDisallow() {
		a.stale = true
	}
	if rec.kind == Allow {
		a.recordIDs[id] = struct{}{}
	}
}

// trackRemoved must be called for every record that is removed.
func (a *allowlistSync) trackRemoved(id uint32, rec *record) {
	if rec.isAllowOrDisallow() {
		a.stale = true
		delete(a.recordIDs, id)
	}
}

// pushIfChanged sends the allowlist to the kernel if it has changed. If that fails or is throttled, Table.Expire tries
// again.
func (a *allowlistSync) pushIfChanged(at uint32) error {
	changed := a.stale || a.nextExpiry.isDue(at) // check the time, since expired allows may stay in the table
	throttled := len(a.recordIDs) > allowlistThrottleSize && a.lastPushed == at
	if a.sink == nil || !changed || throttled {
		return nil
	}

	a.lastPushed = at
	err := a.sink.SetAllowed(a.allowedPrefixes(at))
	a.stale = err != nil
	return err
}

// allowedPrefixes returns the allowlisted prefixes in sorted order, and updates a.nextExpiry.
func (a *allowlistSync) allowedPrefixes(at uint32) []netip.Prefix {
	ruleKeys := a.decider.neverBlock.keys
	list := make([]netip.Prefix, 0, len(ruleKeys)+len(a.recordIDs))
	for _, k := range ruleKeys {
		list = append(list, k.prefix())
	}

	a.nextExpiry = 0
	for id := range a.recordIDs {
		if rec := a.decider.records.at(id); a.decider.isActiveAllow(rec, at) {
			list = append(list, rec.key().prefix())
			a.nextExpiry.schedule(rec.until)
		}
	}

	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list)
}
