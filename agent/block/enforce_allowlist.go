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
	decider    *decider
	sink       Allower // nil if the packet filter takes no allowlist
	recordIDs  map[uint32]struct{}
	stale      bool   // whether the kernel's copy of the allowlist is out of date
	nextExpiry uint32 // earliest expiry in the allowlist last sent; 0 means never
	lastPushed uint32 // when the allowlist was last sent, in Unix seconds
}

// allowlistThrottleSize is the number of allows above which the allowlist is sent to the kernel at most once per
// second. Otherwise a bulk request with 50,000 allows would send it 50,000 times.
const allowlistThrottleSize = 1000

func newAllowlistSync(d *decider, sink Sink) allowlistSync {
	to, _ := sink.(Allower)
	return allowlistSync{decider: d, sink: to, recordIDs: map[uint32]struct{}{}, stale: true}
}

// trackRecord updates the set of allow records. It must be called for every record that is added or removed.
func (a *allowlistSync) trackRecord(i uint32, kind Kind, added bool) {
	if kind != Allow && kind != Disallow {
		return
	}
	a.stale = true
	if kind == Allow && added {
		a.recordIDs[i] = struct{}{}
	} else {
		delete(a.recordIDs, i)
	}
}

// pushIfChanged sends the allowlist to the kernel if it has changed. If that fails or is throttled, Table.Expire tries
// again.
func (a *allowlistSync) pushIfChanged(at uint32) error {
	ended := a.nextExpiry != 0 && at >= a.nextExpiry // check the time, since expired allows may stay in the table
	if a.sink == nil || !a.stale && !ended || len(a.recordIDs) > allowlistThrottleSize && a.lastPushed == at {
		return nil
	}
	a.lastPushed = at
	err := a.sink.SetAllowed(a.allowedPrefixes(at))
	a.stale = err != nil
	return err
}

// allowedPrefixes returns the allowlisted prefixes in sorted order.
func (a *allowlistSync) allowedPrefixes(at uint32) []netip.Prefix {
	ruleKeys := a.decider.neverBlock.keys
	list := make([]netip.Prefix, 0, len(ruleKeys)+len(a.recordIDs))
	for _, k := range ruleKeys {
		list = append(list, k.prefix())
	}
	a.nextExpiry = 0
	for i := range a.recordIDs {
		if n := a.decider.records.at(i); !n.isExpired(at) && !a.isRevoked(n) && !a.decider.records.origins.isIgnored(n) {
			list = append(list, n.key().prefix())
			if n.until != 0 && (a.nextExpiry == 0 || n.until < a.nextExpiry) {
				a.nextExpiry = n.until
			}
		}
	}
	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list)
}

// isRevoked reports whether a Disallow entry cancels the allow record n.
func (a *allowlistSync) isRevoked(n *record) bool {
	for _, other := range a.decider.records.withPrefix(n.key()) {
		if other.cancels(n) {
			return true
		}
	}
	return false
}
