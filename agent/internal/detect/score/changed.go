package score

import "math/bits"

// changedSet has the numbers of the places in a table that changed since they were last stored.
type changedSet []uint64

func newChangedSet(places int) changedSet { return make(changedSet, (places+63)/64) }

func (c changedSet) add(i int)    { c[i/64] |= 1 << (i % 64) }
func (c changedSet) remove(i int) { c[i/64] &^= 1 << (i % 64) }

func (c changedSet) len() (n int) {
	for _, w := range c {
		n += bits.OnesCount64(w)
	}
	return n
}

// take calls fn for each of them in order, and empties the set.
func (c changedSet) take(fn func(i int)) {
	for i, w := range c {
		for ; w != 0; w &= w - 1 {
			fn(i*64 + bits.TrailingZeros64(w))
		}
		c[i] = 0
	}
}
