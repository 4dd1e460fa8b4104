package sketch

import "math/bits"

// Hashes64 is a set of 64-bit hashes that has one bit for many of them: the upper six bits of a hash say which. So Has may be wrong about
// a hash that was not added, and Len is at most the true number.
type Hashes64 uint64

// Add adds a hash.
func (s *Hashes64) Add(hash uint64) { *s |= 1 << (hash >> 58) }

// Remove removes a hash, and all that share its bit.
func (s *Hashes64) Remove(hash uint64) { *s &^= 1 << (hash >> 58) }

// Has says whether a hash, or another one with its bit, was added.
func (s Hashes64) Has(hash uint64) bool { return s>>(hash>>58)&1 == 1 }

// Len returns how many different hashes there are at least.
func (s Hashes64) Len() int { return bits.OnesCount64(uint64(s)) }

// Hashes128 is Hashes64 with 128 bits: the upper seven bits of a hash say which.
type Hashes128 [2]uint64

// Add adds a hash.
func (s *Hashes128) Add(hash uint64) { s[hash>>63] |= 1 << (hash >> 57 & 63) }

// Has says whether a hash, or another one with its bit, was added.
func (s *Hashes128) Has(hash uint64) bool { return s[hash>>63]>>(hash>>57&63)&1 == 1 }

// Len returns how many different hashes there are at least.
func (s *Hashes128) Len() int { return bits.OnesCount64(s[0]) + bits.OnesCount64(s[1]) }

// Bytes is an exact set of bytes.
type Bytes [4]uint64

// Add adds a byte.
func (s *Bytes) Add(b byte) { s[b>>6] |= 1 << (b & 63) }

// Has says whether a byte was added.
func (s *Bytes) Has(b byte) bool { return s[b>>6]>>(b&63)&1 == 1 }

// Len returns how many bytes were added.
func (s *Bytes) Len() (n int) {
	for _, w := range s {
		n += bits.OnesCount64(w)
	}
	return n
}
