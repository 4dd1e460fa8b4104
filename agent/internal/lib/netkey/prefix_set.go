package netkey

import (
	"net/netip"
	"slices"
)

// A PrefixSet is a set of prefixes with longest-prefix match. The zero value is an empty set.
type PrefixSet struct {
	members map[netip.Prefix]bool
	lengths [2][]int // prefix lengths in use, in ascending order, for IPv4 and for IPv6
}

func familyIndex(p netip.Prefix) int { return p.Addr().BitLen() / 128 }

// Add adds p to the set and reports whether it is new. It ignores an invalid prefix.
func (s *PrefixSet) Add(p netip.Prefix) bool {
	p = p.Masked()
	if !p.IsValid() || s.members[p] {
		return false
	}
	if s.members == nil {
		s.members = map[netip.Prefix]bool{}
	}
	s.members[p] = true
	lengths := &s.lengths[familyIndex(p)]
	if i, found := slices.BinarySearch(*lengths, p.Bits()); !found {
		*lengths = slices.Insert(*lengths, i, p.Bits())
	}
	return true
}

// Len returns the number of prefixes.
func (s *PrefixSet) Len() int { return len(s.members) }

// Covering returns the narrowest member that contains all of p. It tries only the prefix lengths in use.
func (s *PrefixSet) Covering(p netip.Prefix) (netip.Prefix, bool) {
	for _, bits := range slices.Backward(s.lengths[familyIndex(p)]) {
		if bits > p.Bits() {
			continue
		}
		if outer, _ := p.Addr().Prefix(bits); s.members[outer] {
			return outer, true
		}
	}
	return netip.Prefix{}, false
}
