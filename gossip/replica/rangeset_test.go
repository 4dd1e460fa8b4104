package replica

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// maxDrawn is the highest number in a random set. It is small, so that the ranges often overlap or touch.
const maxDrawn = maxRangeStart + maxRangeLength

const maxRangeStart, maxRangeLength = 60, 8

// drawRangeSet returns a random set, and the same numbers as a map.
func drawRangeSet(t *rapid.T, name string) (set rangeSet, model map[uint64]bool) {
	model = map[uint64]bool{}
	for range rapid.IntRange(0, 20).Draw(t, name) {
		from := rapid.Uint64Range(1, maxRangeStart).Draw(t, "from")
		to := from + rapid.Uint64Range(0, maxRangeLength).Draw(t, "length")
		set = set.add(from, to)
		for n := from; n <= to; n++ {
			model[n] = true
		}
	}
	return set, model
}

// checkRangeSet checks that a set is in canonical form, and contains exactly the numbers for which want returns true.
func checkRangeSet(t *rapid.T, what string, set rangeSet, want func(uint64) bool) {
	t.Helper()
	for i, span := range set {
		touchesPrevious := i > 0 && span.from <= set[i-1].to+1
		if span.from > span.to || touchesPrevious {
			t.Fatalf("%s = %v, want sorted ranges that neither overlap nor touch", what, set)
		}
	}

	var count uint64
	for n := uint64(1); n <= maxDrawn+10; n++ {
		if got := set.contains(n); got != want(n) {
			t.Fatalf("%s: %v.contains(%d) = %v, want %v", what, set, n, got, want(n))
		}
		if want(n) {
			count++
		}
	}
	if got := set.count(); got != count {
		t.Fatalf("%s: %v.count() = %d, want %d", what, set, got, count)
	}
}

func TestRangeSetMatchesMapModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, inA := drawRangeSet(t, "a")
		b, inB := drawRangeSet(t, "b")
		limit := rapid.Uint64Range(0, maxDrawn+2).Draw(t, "limit")

		checkRangeSet(t, "add", a, func(n uint64) bool { return inA[n] })
		checkRangeSet(t, "minus", a.minus(b), func(n uint64) bool { return inA[n] && !inB[n] })
		checkRangeSet(t, "intersect", a.intersect(b), func(n uint64) bool { return inA[n] && inB[n] })
		checkRangeSet(t, "upTo", a.upTo(limit), func(n uint64) bool { return inA[n] && n <= limit })

		// The set survives the wire encoding.
		r := &reader{buf: appendRanges(nil, a)}
		got := r.readRanges()
		if r.failed || len(r.buf) > 0 {
			t.Fatalf("readRanges failed or left %d bytes, want all of %v decoded", len(r.buf), a)
		}
		if !slices.Equal(got, a) {
			t.Fatalf("readRanges = %v, want %v", got, a)
		}
	})
}
