package block

import "net/netip"

// IgnoredCoveringEntries returns those of the CoveringEntries of p that this node ignores, each with the reason.
func (t *Table) IgnoredCoveringEntries(p netip.Prefix) (list []Listed) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, id := range t.records.allCoveringRecords(newPrefixKey(p)) {
		if reason := t.origins.ignoreReason(t.records.at(id)); reason != "" {
			list = append(list, Listed{Entry: t.records.entry(id), Ignored: reason})
		}
	}
	return list
}
