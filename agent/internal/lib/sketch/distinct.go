package sketch

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
)

// Distinct estimates how many different hashes were added, by linear counting (Whang, Vander-Zanden and Taylor, 1990). It has 256 bytes. Of
// 60 it is off by some 2%, and of 5,000 by some 4%. It says at most 15,000.
type Distinct [32]uint64

// Add adds a hash.
func (s *Distinct) Add(hash uint64) { s[hash>>59] |= 1 << (hash >> 53 & 63) }

// Has says whether a hash, or another one in its place, was added.
func (s *Distinct) Has(hash uint64) bool { return s[hash>>59]>>(hash>>53&63)&1 == 1 }

// With returns the set of what was added to s or to o.
func (s *Distinct) With(o *Distinct) (both Distinct) {
	for i := range s {
		both[i] = s[i] | o[i]
	}
	return both
}

// MarshalText returns the set as base64.
func (s Distinct) MarshalText() ([]byte, error) {
	b := make([]byte, 0, 8*len(s))
	for _, w := range s {
		b = binary.BigEndian.AppendUint64(b, w)
	}
	return base64.StdEncoding.AppendEncode(nil, b), nil
}

// UnmarshalText reads what MarshalText wrote.
func (s *Distinct) UnmarshalText(text []byte) error {
	b, err := base64.StdEncoding.AppendDecode(nil, text)
	if err != nil || len(b) != 8*len(s) {
		return errors.New("this is no set of hashes")
	}
	for i := range s {
		s[i] = binary.BigEndian.Uint64(b[8*i:])
	}
	return nil
}

// Len returns about how many different hashes there are.
func (s *Distinct) Len() int {
	const places = 64 * 32.0
	free := places
	for _, w := range s {
		free -= float64(bits.OnesCount64(w))
	}
	return int(math.Round(places * math.Log(places/max(free, 1))))
}
