package replica

import (
	"math"
	"slices"
	"sort"
)

// seqRange is an inclusive range of sequence numbers.
type seqRange struct{ from, to uint64 }

// rangeSet is a set of sequence numbers, stored as sorted ranges that neither overlap nor touch.
type rangeSet []seqRange

// maxRanges is the maximum number of ranges in a set of sequence numbers, which bounds its memory use. Further ranges
// are forgotten, and their entries are requested again.
const maxRanges = 64

func (s rangeSet) contains(n uint64) bool {
	if len(s) == 0 || n > s[len(s)-1].to { // fast path for a new sequence number
		return false
	}
	i := sort.Search(len(s), func(i int) bool { return s[i].to >= n })
	return s[i].from <= n
}

func (s rangeSet) highest() uint64 {
	if len(s) == 0 {
		return 0
	}
	return s[len(s)-1].to
}

// add returns s with the inclusive range from..to added. 0 is not a valid sequence number and is omitted.
func (s rangeSet) add(from, to uint64) rangeSet {
	from = max(from, 1)
	if to < from {
		return s
	}

	if n := len(s); n > 0 && s[n-1].from <= from && from-1 <= s[n-1].to { // fast path that extends the last range
		s[n-1].to = max(s[n-1].to, to)
		return s
	}

	// Replace the ranges that overlap or touch the new one by their union.
	i := sort.Search(len(s), func(i int) bool { return s[i].to >= from-1 })
	j := i
	for ; j < len(s) && (s[j].from <= to || s[j].from == to+1); j++ {
		from = min(from, s[j].from)
		to = max(to, s[j].to)
	}
	return slices.Replace(s, i, j, seqRange{from, to})
}

// minus returns the sequence numbers that are in s but not in other.
func (s rangeSet) minus(other rangeSet) (left rangeSet) {
	j := 0
	for _, rest := range s {
		for j < len(other) && other[j].to < rest.from {
			j++
		}

		for k := j; k < len(other) && other[k].from <= rest.to && rest.from <= rest.to; k++ {
			if other[k].from > rest.from {
				left = append(left, seqRange{rest.from, other[k].from - 1})
			}
			if other[k].to == math.MaxUint64 { // nothing can remain, and the next line would overflow
				return left
			}
			rest.from = other[k].to + 1
		}
		if rest.from <= rest.to {
			left = append(left, rest)
		}
	}
	return left
}

// intersect returns the sequence numbers that are in both s and other.
func (s rangeSet) intersect(other rangeSet) (both rangeSet) {
	for i, j := 0, 0; i < len(s) && j < len(other); {
		from, to := max(s[i].from, other[j].from), min(s[i].to, other[j].to)
		if from <= to {
			both = append(both, seqRange{from, to})
		}
		if s[i].to < other[j].to {
			i++
		} else {
			j++
		}
	}
	return both
}

// upTo returns the sequence numbers in s that do not exceed n.
func (s rangeSet) upTo(n uint64) rangeSet {
	return s.intersect(rangeSet{{1, n}})
}

// count returns how many sequence numbers s contains.
func (s rangeSet) count() (n uint64) {
	for _, span := range s {
		n += span.to - span.from + 1
	}
	return n
}

// firstRanges returns the first n ranges of s.
func (s rangeSet) firstRanges(n int) rangeSet { return s[:min(n, len(s))] }
