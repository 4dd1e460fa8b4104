package block

import (
	"iter"
	"net/netip"
	"slices"
)

// These are the shortest IPv4 and IPv6 prefix lengths allowed in a feed. Feeds may list wider networks than manual
// blocks may, because networks of this size exist that contain no mail server.
const (
	MinFeedBits4 = 11
	MinFeedBits6 = 24
)

// Prefixes is a compact set of prefixes; a million IPv4 prefixes take 8 MB, a fraction of what a trie would need.
// Prefixes that lie inside another member are dropped when the set is first read.
//
// The set is a sorted list of prefixes that do not overlap, so a lookup is a binary search. An index counts the IPv4
// prefixes first, and then the IPv6 prefixes.
type Prefixes struct {
	v4     []uint64 // address and length in one word, sorted in comparePrefixKeys order
	v6     []prefixKey
	sorted bool
}

// Add adds a prefix. It returns an error if the prefix is too wide for a feed.
func (s *Prefixes) Add(p netip.Prefix) error {
	if err := checkMinBits(p, MinFeedBits4, MinFeedBits6); err != nil {
		return err
	}

	s.add(newPrefixKey(p))
	return nil
}

func (s *Prefixes) add(k prefixKey) {
	s.sorted = false
	if k.is4() {
		s.v4 = append(s.v4, encodeKey4(k))
	} else {
		s.v6 = append(s.v6, k)
	}
}

// encodeKey4 packs an IPv4 prefix into one word: the address, followed by one byte for the length.
func encodeKey4(k prefixKey) uint64 { return uint64(uint32(k.lo))<<8 | uint64(k.bits) }

func decodeKey4(v uint64) prefixKey { return prefixKey{lo: v4MappedTag | v>>8, bits: uint8(v)} }

// Len returns the number of prefixes.
func (s *Prefixes) Len() int {
	s.sort()
	return len(s.v4) + len(s.v6)
}

// Each calls visit for all prefixes, sorted by address, until visit returns false.
func (s *Prefixes) Each(visit func(netip.Prefix) bool) {
	s.all(func(k prefixKey) bool { return visit(k.prefix()) })
}

// all is an iterator over the prefixes, sorted by address.
func (s *Prefixes) all(yield func(prefixKey) bool) {
	for i := range s.Len() {
		if !yield(s.at(i)) {
			return
		}
	}
}

// at returns the prefix at index i.
func (s *Prefixes) at(i int) prefixKey {
	if i < len(s.v4) {
		return decodeKey4(s.v4[i])
	}
	return s.v6[i-len(s.v4)]
}

// sort sorts the prefixes, and removes those inside another one.
func (s *Prefixes) sort() {
	if s.sorted {
		return
	}
	s.sorted = true

	slices.Sort(s.v4)
	slices.SortFunc(s.v6, comparePrefixKeys)

	// A network sorts directly before the prefixes inside it, so each prefix is compared with the last one kept.
	var lastKept prefixKey
	isCovered := func(k prefixKey) bool {
		if lastKept.bits > 0 && lastKept.covers(k) {
			return true
		}
		lastKept = k
		return false
	}
	s.v4 = slices.Clip(slices.DeleteFunc(s.v4, func(v uint64) bool { return isCovered(decodeKey4(v)) }))
	s.v6 = slices.Clip(slices.DeleteFunc(s.v6, isCovered))
}

// Covers reports whether a prefix in the set covers p.
func (s *Prefixes) Covers(p netip.Prefix) bool {
	s.sort()
	return s.coveringIndex(newPrefixKey(p)) >= 0
}

// coveringIndex returns the index of the prefix that covers k, or -1. The set must be sorted.
func (s *Prefixes) coveringIndex(k prefixKey) int {
	i := s.indexAfter(k) - 1 // members do not overlap, so no earlier one can cover k
	if i < 0 || !s.at(i).covers(k) {
		return -1
	}
	return i
}

// has reports whether the set has exactly the prefix k.
func (s *Prefixes) has(k prefixKey) bool {
	_, found := s.search(k)
	return found
}

// hasWithin reports whether the set has k or a prefix inside it.
func (s *Prefixes) hasWithin(k prefixKey) bool {
	i, _ := s.search(k)
	return i < s.Len() && k.covers(s.at(i))
}

// search returns the index of the first prefix that does not sort before k, and whether that prefix equals k.
func (s *Prefixes) search(k prefixKey) (int, bool) {
	if k.is4() {
		return slices.BinarySearch(s.v4, encodeKey4(k))
	}
	i, exact := slices.BinarySearchFunc(s.v6, k, comparePrefixKeys)
	return len(s.v4) + i, exact
}

// inside iterates over the prefixes that lie strictly inside k.
func (s *Prefixes) inside(k prefixKey) iter.Seq[prefixKey] {
	return func(yield func(prefixKey) bool) {
		for i := s.indexAfter(k); i < s.Len(); i++ {
			if inner := s.at(i); !k.covers(inner) || !yield(inner) {
				return
			}
		}
	}
}

// indexAfter returns the index of the first prefix that sorts after k.
func (s *Prefixes) indexAfter(k prefixKey) int {
	i, exact := s.search(k)
	if exact {
		i++
	}
	return i
}

// overlapping iterates over the prefixes that overlap k and their indexes, starting at index first. A nil k matches all
// prefixes.
func (s *Prefixes) overlapping(k *prefixKey, first int) iter.Seq2[int, prefixKey] {
	if k != nil {
		start := s.coveringIndex(*k)
		if start < 0 {
			start = s.indexAfter(*k)
		}
		first = max(first, start)
	}

	return func(yield func(int, prefixKey) bool) {
		for i := first; i < s.Len(); i++ {
			member := s.at(i)
			if k != nil && !k.overlaps(member) {
				return
			}
			if !yield(i, member) {
				return
			}
		}
	}
}
