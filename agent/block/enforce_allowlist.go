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
//
// The list has the prefixes of all never-block rules and of the allows that are in effect. It is always sent as a
// whole.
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
	allower, _ := sink.(Allower)
	return allowlistSync{decider: d, sink: allower, recordIDs: map[uint32]struct{}{}, stale: true}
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
func (a *allowlistSync) pushIfChanged(nowUnix uint32) error {
	// An expired allow may stay in the table, so its expiry does not set a.stale.
	changed := a.stale || a.nextExpiry.isDue(nowUnix)
	throttled := len(a.recordIDs) > allowlistThrottleSize && a.lastPushed == nowUnix
	if a.sink == nil || !changed || throttled {
		return nil
	}

	// Collect the prefixes, and note when the first of them expires.
	ruleKeys := a.decider.neverBlock.keys
	list := make([]netip.Prefix, 0, len(ruleKeys)+len(a.recordIDs))
	for _, k := range ruleKeys {
		list = append(list, k.prefix())
	}

	a.nextExpiry = notScheduled
	for id := range a.recordIDs {
		if rec := a.decider.records.at(id); a.decider.isActiveAllow(rec, nowUnix) {
			list = append(list, rec.key().prefix())
			a.nextExpiry.schedule(rec.until)
		}
	}

	slices.SortFunc(list, netip.Prefix.Compare)
	list = slices.Compact(list)

	err := a.sink.SetAllowed(list)
	a.stale = err != nil
	a.lastPushed = nowUnix
	return err
}
