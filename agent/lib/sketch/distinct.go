package sketch

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
)

// DistinctCounter estimates the number of distinct hashes by linear counting (Whang, Vander-Zanden and Taylor, 1990).
// Each hash sets one of 2,048 bits, and the share of the bits that are still zero yields the estimate. The upper five
// bits of a hash select the word, and the next six the bit in it.
//
// The error is about 2% for 60 hashes and about 4% for 5,000. The estimate saturates at about 15,000.
type DistinctCounter [32]uint64

// Add adds a hash.
func (s *DistinctCounter) Add(hash uint64) { s[hash>>59] |= 1 << (hash >> 53 & 63) }

// Has reports whether the hash, or another one that maps to the same bit, was added.
func (s *DistinctCounter) Has(hash uint64) bool { return s[hash>>59]>>(hash>>53&63)&1 == 1 }

// Union returns the union of s and o.
func (s *DistinctCounter) Union(o *DistinctCounter) (union DistinctCounter) {
	for i := range s {
		union[i] = s[i] | o[i]
	}
	return union
}

// MarshalText returns the set as base64.
func (s DistinctCounter) MarshalText() ([]byte, error) {
	b, err := binary.Append(nil, binary.BigEndian, s[:])
	return base64.StdEncoding.AppendEncode(nil, b), err
}

// UnmarshalText decodes the output of MarshalText.
func (s *DistinctCounter) UnmarshalText(text []byte) error {
	b, err := base64.StdEncoding.AppendDecode(nil, text)
	if err != nil || len(b) != 8*len(s) {
		return errors.New("invalid encoding of a distinct counter")
	}

	_, err = binary.Decode(b, binary.BigEndian, s[:])
	return err
}

// Len returns the estimated number of distinct hashes.
func (s *DistinctCounter) Len() int {
	const slots = 64 * 32.0
	free := slots
	for _, word := range s {
		free -= float64(bits.OnesCount64(word))
	}
	// After n hashes, about slots * exp(-n/slots) bits are still zero. Solve that for n.
	return int(math.Round(slots * math.Log(slots/max(free, 1))))
}
