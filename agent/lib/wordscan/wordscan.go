// Package wordscan finds the lines of a text that contain any of a set of words, without regard to case.
//
// A scan reads only samples of four bytes, which are so close together that every occurrence of a word includes one.
// It compares the words only where a sample is part of one. Its speed therefore depends on the length of the shortest
// word, and little on their number.
package wordscan

import (
	"bytes"
	"encoding/binary"
	"iter"
	"math/bits"
	"slices"
)

const (
	sampleLen  = 4
	maxStride  = 16 // the number of bits in an element of Set.offsets
	tableBits  = 15
	lowerCase4 = 0x20202020 // the bit that distinguishes the cases of an ASCII letter, for four bytes
)

// A Set is a set of words. It is safe for concurrent use.
type Set struct {
	headLen int // the number of leading bytes of each word that the tables describe

	// offsets is indexed by the hash of a sample. Bit n is set if the sample may be at offset n of a word.
	offsets [1 << tableBits]uint16
	byHead  map[uint64][][]byte // the words, by headHash
	// hasHead is true at the leading bits of each key of byHead. It saves most lookups in the map.
	hasHead [1 << tableBits]bool
}

// New returns the set of the given words, which must not contain a newline or be modified later. If one of them has
// fewer than four bytes, every line matches.
func New[Word string | []byte](words ...Word) *Set {
	s := &Set{headLen: maxStride + sampleLen - 1, byHead: map[uint64][][]byte{}}
	for _, word := range words {
		s.headLen = min(s.headLen, len(word))
	}
	if s.headLen < sampleLen {
		return s
	}

	for _, w := range words {
		word := []byte(w)
		for offset := range s.stride() {
			s.offsets[sampleHash(word[offset:])] |= 1 << offset
		}
		key := s.headHash(word)
		s.hasHead[key>>(64-tableBits)] = true
		s.byHead[key] = append(s.byHead[key], word)
	}
	return s
}

// stride returns the distance between two samples.
func (s *Set) stride() int { return s.headLen - sampleLen + 1 }

// sample returns the first four bytes of text, with the letters in lower case.
func sample(text []byte) uint32 { return binary.LittleEndian.Uint32(text) | lowerCase4 }

func sampleHash(text []byte) uint32 { return sample(text) * 0x9e3779b1 >> (32 - tableBits) } // Fibonacci hashing

// headHash hashes the first s.headLen bytes of text.
func (s *Set) headHash(text []byte) uint64 {
	const multiplier = 0x9e3779b97f4a7c15
	hash := uint64(sample(text[s.headLen-sampleLen:])) * multiplier
	for offset := 0; offset < s.headLen-sampleLen; offset += sampleLen {
		hash = (hash + uint64(sample(text[offset:]))) * multiplier
	}
	return hash
}

// Matches reports whether text has a line that contains one of the words.
func (s *Set) Matches(text []byte) bool { return s.find(text, nil) >= 0 }

// Lines yields the offset and the text of each line that contains one of the words. The text lacks the newline.
func (s *Set) Lines(text []byte) iter.Seq2[int, []byte] { return s.LinesExcept(text, nil) }

// LinesExcept is like Lines, but ignores an occurrence of a word if isIgnored is true for the text before it. That text
// includes the start of the line. isIgnored may be nil.
func (s *Set) LinesExcept(text []byte, isIgnored func(before []byte) bool) iter.Seq2[int, []byte] {
	return func(yield func(int, []byte) bool) {
		for next := 0; next < len(text); {
			at := s.find(text[next:], isIgnored)
			if at < 0 {
				return
			}

			start := next + bytes.LastIndexByte(text[next:next+at], '\n') + 1
			line, _, _ := bytes.Cut(text[start:], []byte("\n"))
			if !yield(start, line) {
				return
			}
			next = start + len(line) + 1
		}
	}
}

// find returns the offset of a word in the first line that has one, or -1.
func (s *Set) find(text []byte, isIgnored func(before []byte) bool) int {
	switch {
	case s.headLen < sampleLen && len(text) > 0:
		return 0
	case len(s.byHead) == 0:
		return -1
	}

	stride := s.stride()
	for at := s.nextSample(text, stride-1); at >= 0; at = s.nextSample(text, at+stride) {
		for offsets := s.offsets[sampleHash(text[at:])]; offsets != 0; offsets &= offsets - 1 {
			start := at - bits.TrailingZeros16(offsets)
			if s.startsWithWord(text[start:]) && (isIgnored == nil || !isIgnored(text[:start])) {
				return start
			}
		}
	}
	return -1
}

// nextSample returns the offset of the first sample from the given one on that may be part of a word, or -1. The scan
// spends most of its time here. Inlining would make the compiler keep the variables of this loop in memory.
//
//go:noinline
func (s *Set) nextSample(text []byte, from int) int {
	stride := s.stride()
	for at := from; at+sampleLen <= len(text); at += stride {
		if s.offsets[sampleHash(text[at:at+sampleLen:at+sampleLen])] != 0 {
			return at
		}
	}
	return -1
}

func (s *Set) startsWithWord(text []byte) bool {
	if len(text) < s.headLen {
		return false
	}

	key := s.headHash(text)
	return s.hasHead[key>>(64-tableBits)] && slices.ContainsFunc(s.byHead[key], func(word []byte) bool {
		return bytes.HasPrefix(text, word) || len(word) <= len(text) && bytes.EqualFold(text[:len(word)], word)
	})
}
