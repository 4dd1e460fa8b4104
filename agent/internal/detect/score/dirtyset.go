package score

import "math/bits"

// A dirtySet is a bitmap of the table slots that have changed since they were last saved.
type dirtySet []uint64

func newDirtySet(slots int) dirtySet { return make(dirtySet, (slots+63)/64) }

func (c dirtySet) add(i int)      { c[i/64] |= 1 << (i % 64) }
func (c dirtySet) has(i int) bool { return c[i/64]&(1<<(i%64)) != 0 }
func (c dirtySet) remove(i int)   { c[i/64] &^= 1 << (i % 64) }

func (c dirtySet) len() (n int) {
	for _, w := range c {
		n += bits.OnesCount64(w)
	}
	return n
}

// drain calls fn for each slot in the set, in order, and empties the set.
func (c dirtySet) drain(fn func(i int)) {
	for i, w := range c {
		for ; w != 0; w &= w - 1 {
			fn(i*64 + bits.TrailingZeros64(w))
		}
		c[i] = 0
	}
}
