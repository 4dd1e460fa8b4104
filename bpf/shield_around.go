package bpf

import (
	"fmt"
	"net/netip"
)

// LookupAround returns the longest entry that is wider than p and contains it, if there is one.
func (s *Shield) LookupAround(p netip.Prefix) (r Rule, found bool, err error) {
	if err := checkPrefix(p); err != nil {
		return Rule{}, false, fmt.Errorf("look up entry: %w", err)
	}

	err = s.withTables(func(t *blockTables) error {
		countsByBits := &t.cidrs.countsByBits[familyOf(p)]
		for bits := p.Bits() - 1; bits >= 0; bits-- {
			const exactBits6 = 64 // such an entry may be in the exact-match table
			if countsByBits[bits] == 0 && bits != exactBits6 {
				continue
			}

			wider := netip.PrefixFrom(p.Addr(), bits).Masked()
			e, isStored, err := t.get(wider)
			if err != nil {
				return err
			}
			if isStored {
				r = s.jiffies.toRule(wider, e, t.clockOffset)
				found = true
				return nil
			}
		}
		return nil
	})
	return r, found, err
}
