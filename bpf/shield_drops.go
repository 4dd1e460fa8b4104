package bpf

import "net/netip"

// Drops returns the number of packets that the entry for exactly each of the prefixes has dropped. The number is 0 if
// there is no such entry, or if it cannot be read. Other methods of s wait until Drops returns.
func (s *Shield) Drops(prefixes []netip.Prefix) []uint64 {
	drops := make([]uint64, len(prefixes))
	_ = s.withTables(func(t *blockTables) error { // it fails only if s is closed
		for i, p := range prefixes {
			if checkPrefix(p) != nil {
				continue
			}
			if e, found, err := t.get(p); found && err == nil {
				drops[i] = e.drops
			}
		}
		return nil
	})
	return drops
}
