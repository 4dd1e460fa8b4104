package score

import "math/bits"

// A dirtySet is a bitmap of the table slots that have changed since they were last saved.
type dirtySet []uint64

func newDirtySet(slots int) dirtySet { return make(dirtySet, (slots+63)/64) }

func (s dirtySet) add(slot int)      { s[slot/64] |= 1 << (slot % 64) }
func (s dirtySet) has(slot int) bool { return s[slot/64]&(1<<(slot%64)) != 0 }
func (s dirtySet) remove(slot int)   { s[slot/64] &^= 1 << (slot % 64) }

func (s dirtySet) len() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

// drain calls fn for each slot in the set, in order, and empties the set.
func (s dirtySet) drain(fn func(slot int)) {
	for i, word := range s {
		for ; word != 0; word &= word - 1 { // clear the lowest bit
			fn(i*64 + bits.TrailingZeros64(word))
		}
		s[i] = 0
	}
}
