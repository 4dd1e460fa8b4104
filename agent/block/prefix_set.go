package block

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
)

// These are the shortest IPv4 and IPv6 prefix lengths allowed in a feed. Feeds may list wider networks than manual
// blocks may, because networks of this size exist that contain no mail server.
const (
	MinFeedBits4, MinFeedBits6 = 11, 24
)

// Prefixes is a compact set of prefixes; a million IPv4 prefixes take 8 MB, a fraction of what a trie would need.
// Prefixes that lie inside another member are dropped when the set is first read.
type Prefixes struct {
	v4     []uint64 // address and length in one word, sorted in comparePrefixKeys order
	v6     []prefixKey
	sorted bool
}

// Add adds a prefix. It returns an error if the prefix is too wide for a feed.
func (s *Prefixes) Add(p netip.Prefix) error {
	minBits := MinFeedBits6
	if p.Addr().Is4() {
		minBits = MinFeedBits4
	}
	if p.Bits() < minBits {
		return fmt.Errorf("%w: %s is wider than /%d", ErrPrefix, p, minBits)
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

func encodeKey4(k prefixKey) uint64 { return k.lo<<8&(1<<40-1) | uint64(k.bits) }
func decodeKey4(v uint64) prefixKey { return prefixKey{0, 0xffff<<32 | v>>8, uint8(v)} }

// Len returns the number of prefixes.
func (s *Prefixes) Len() int {
	s.sort()
	return len(s.v4) + len(s.v6)
}

// Each calls visit for all prefixes, sorted by address, until visit returns false.
func (s *Prefixes) Each(visit func(netip.Prefix) bool) {
	s.each(func(k prefixKey) bool { return visit(k.prefix()) })
}

func (s *Prefixes) each(visit func(prefixKey) bool) {
	for i := range s.Len() {
		if !visit(s.at(i)) {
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
	var last prefixKey
	isCovered := func(k prefixKey) bool {
		if last.bits > 0 && last.covers(k) {
			return true
		}
		last = k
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

// coveringIndex returns the index of the prefix that covers k, or -1.
func (s *Prefixes) coveringIndex(k prefixKey) int {
	i, exact := s.search(k)
	if exact {
		return i
	}
	return s.precedingIndexIfCovers(i, k)
}

// precedingIndexIfCovers returns i-1 if the prefix at that index covers k, and otherwise -1. i must be the index that
// s.search(k) returned.
func (s *Prefixes) precedingIndexIfCovers(i int, k prefixKey) int {
	i-- // step back to the last prefix that sorts before k
	if i < 0 || i < len(s.v4) != k.is4() || !s.at(i).covers(k) {
		return -1
	}
	return i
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

// eachOverlapping calls visit for each prefix that overlaps k, starting at index first. A nil k matches all prefixes.
// It stops and returns false if visit returns false.
func (s *Prefixes) eachOverlapping(k *prefixKey, first int, visit func(prefixKey) bool) bool {
	end := s.Len()
	if k != nil {
		i := s.coveringIndex(*k)
		if i < 0 {
			i, _ = s.search(*k)
		}
		first = max(first, i)
	}
	for i := first; i < end; i++ {
		o := s.at(i)
		if k != nil && !k.covers(o) && !o.covers(*k) {
			return true
		}
		if !visit(o) {
			return false
		}
	}
	return true
}
