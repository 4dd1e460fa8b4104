package netkey

import (
	"net/netip"

	"github.com/gaissmai/bart"
)

// A PrefixSet is a set of prefixes with longest-prefix match. An IPv4-mapped prefix counts as IPv6. The zero value is
// an empty set. A PrefixSet must not be copied after first use.
type PrefixSet struct {
	members bart.Lite
}

// Add adds p to the set and reports whether it is new. It ignores an invalid prefix.
func (s *PrefixSet) Add(p netip.Prefix) bool {
	before := s.Len()
	s.members.Insert(p)
	return s.Len() > before
}

// Len returns the number of prefixes.
func (s *PrefixSet) Len() int { return s.members.Size() }

// Covering returns the narrowest member that contains all of p.
func (s *PrefixSet) Covering(p netip.Prefix) (netip.Prefix, bool) {
	return s.members.LookupPrefixLPM(p)
}
