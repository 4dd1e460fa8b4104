package sketch

import "math/bits"

// Hashes64 is an approximate set of hashes, stored as a 64-bit bitmap. The upper six bits of a hash select its position
// in the bitmap, so Has may return a false positive and Len is a lower bound.
type Hashes64 uint64

// Add adds a hash.
func (s *Hashes64) Add(hash uint64) { *s |= 1 << (hash >> 58) }

// Remove removes a hash and all others that map to the same bit.
func (s *Hashes64) Remove(hash uint64) { *s &^= 1 << (hash >> 58) }

// Has reports whether the hash, or another one that maps to the same bit, was added.
func (s Hashes64) Has(hash uint64) bool { return s>>(hash>>58)&1 == 1 }

// Len returns a lower bound on the number of distinct hashes.
func (s Hashes64) Len() int { return bits.OnesCount64(uint64(s)) }

// Hashes128 is like Hashes64, but has a 128-bit bitmap that is indexed by the upper seven bits of a hash. The first of
// these selects the word (hash>>63), and the other six select the bit in it (hash>>57&63).
type Hashes128 [2]uint64

// Add adds a hash.
func (s *Hashes128) Add(hash uint64) { s[hash>>63] |= 1 << (hash >> 57 & 63) }

// Remove removes a hash and all others that map to the same bit.
func (s *Hashes128) Remove(hash uint64) { s[hash>>63] &^= 1 << (hash >> 57 & 63) }

// Has reports whether the hash, or another one that maps to the same bit, was added.
func (s *Hashes128) Has(hash uint64) bool { return s[hash>>63]>>(hash>>57&63)&1 == 1 }

// Len returns a lower bound on the number of distinct hashes.
func (s *Hashes128) Len() int { return bits.OnesCount64(s[0]) + bits.OnesCount64(s[1]) }

// ByteSet is an exact set of bytes. The upper two bits of a byte select the word, and the lower six the bit in it.
type ByteSet [4]uint64

// Add adds a byte.
func (s *ByteSet) Add(b byte) { s[b>>6] |= 1 << (b & 63) }

// Has reports whether b is in the set.
func (s *ByteSet) Has(b byte) bool { return s[b>>6]>>(b&63)&1 == 1 }

// Len returns the number of bytes in the set.
func (s *ByteSet) Len() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}
