package score

import "net/netip"

// This file lists the sources (IPv4 addresses or IPv6 networks) that have mail credit, which is the negative score that
// accepted mail earns.

// SenderCount returns the number of sources with credit for accepted mail. It scans all tracked sources.
func (s *Scorer) SenderCount() (n int) {
	s.ScanSenders(0, s.Len(), func(netip.Prefix) { n++ })
	return n
}

// ScanSenders scans n slots of the source table, starting at slot from, and calls visit for each source that has credit
// for accepted mail. It returns the slot at which to continue, or 0 at the end of the table. Scanning in batches avoids
// holding up other callers of the scorer. A source may be missed if the table changes between calls.
func (s *Scorer) ScanSenders(from, n int, visit func(netip.Prefix)) (next int) {
	for slot := from; slot < s.sources.usedSlots; slot++ {
		if slot == from+n {
			return slot
		}
		if s.sources.recordAt(slot).acceptedMessages() > 0 {
			visit(s.keys.prefix(s.sources.keyAt(slot)))
		}
	}
	return 0
}
