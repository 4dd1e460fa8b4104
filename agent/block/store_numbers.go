package block

import (
	"slices"
	"sort"
)

// numbers finds the nodes of a log by their number, so that another node can get what it lacks. It has no numbers of entries
// that ended or were replaced, because nobody needs these. A number takes 8 bytes if most numbers around it are in use, and
// some 60 otherwise.
type numbers struct {
	runs []run // sorted by key; none is empty
	live int
}

// run has the numbers from key<<runBits on.
type run struct {
	key   uint64
	items []uint64 // (low bits of the number) << 32 | node, sorted
}

// runBits is how many numbers a run can have, as a power of two.
const runBits = 10

func (l *numbers) find(key uint64) (int, bool) {
	if n := len(l.runs); n > 0 && l.runs[n-1].key <= key { // most numbers are added at the end
		return n - 1 + b2i(l.runs[n-1].key < key), l.runs[n-1].key == key
	}
	i := sort.Search(len(l.runs), func(i int) bool { return l.runs[i].key >= key })
	return i, i < len(l.runs) && l.runs[i].key == key
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

func itemOf(seq uint64, i uint32) uint64 { return seq&(1<<runBits-1)<<32 | uint64(i) }

func (r *run) find(seq uint64) (int, bool) {
	want := seq & (1<<runBits - 1)
	if n := len(r.items); n > 0 && r.items[n-1]>>32 < want {
		return n, false
	}
	j := sort.Search(len(r.items), func(j int) bool { return r.items[j]>>32 >= want })
	return j, j < len(r.items) && r.items[j]>>32 == want
}

// put sets the node of a number.
func (l *numbers) put(seq uint64, i uint32) {
	at, ok := l.find(seq >> runBits)
	if !ok {
		l.runs = slices.Insert(l.runs, at, run{key: seq >> runBits})
	}
	r := &l.runs[at]
	j, ok := r.find(seq)
	if ok {
		r.items[j] = itemOf(seq, i)
		return
	}
	r.items = slices.Insert(r.items, j, itemOf(seq, i))
	l.live++
}

// remove removes a number, if it belongs to node i.
func (l *numbers) remove(seq uint64, i uint32) {
	at, ok := l.find(seq >> runBits)
	if !ok {
		return
	}
	r := &l.runs[at]
	j, ok := r.find(seq)
	if !ok || uint32(r.items[j]) != i {
		return
	}
	l.live--
	switch n := len(r.items); {
	case n == 1:
		l.runs = slices.Delete(l.runs, at, at+1)
	case n*4 <= cap(r.items):
		short := make([]uint64, 0, n)
		r.items = append(append(short, r.items[:j]...), r.items[j+1:]...)
	default:
		r.items = slices.Delete(r.items, j, j+1)
	}
}

// each calls visit for the numbers from ... to, in this order, until visit returns false. visit must not change the numbers.
func (l *numbers) each(from, to uint64, visit func(seq uint64, i uint32) bool) {
	at, _ := l.find(from >> runBits)
	for _, r := range l.runs[min(at, len(l.runs)):] {
		for _, it := range r.items {
			seq := r.key<<runBits | it>>32
			if seq < from {
				continue
			}
			if seq > to || !visit(seq, uint32(it)) {
				return
			}
		}
	}
}

// top returns the highest number, or 0.
func (l *numbers) top() uint64 {
	if len(l.runs) == 0 {
		return 0
	}
	r := l.runs[len(l.runs)-1]
	return r.key<<runBits | r.items[len(r.items)-1]>>32
}
