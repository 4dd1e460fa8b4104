package sketch

import (
	"math/rand/v2"
	"testing"
)

// For any mix of additions and removals, no weight is underestimated, none is overestimated by more than its Error, and
// the total weight is preserved.
func TestTopKStaysWithinErrorBounds(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	const slots = 16
	top := NewTopK[int, string](slots)
	truth := map[int]float64{}
	sum := 0.0
	for i := range 20_000 {
		key := int(r.ExpFloat64() * 20)
		if i%10 == 0 && truth[key] > 0 && top.Remove(key, 1) {
			truth[key]--
			sum--
			continue
		}
		top.Add(key, 1)
		truth[key]++
		sum++
	}
	if n := len(top.Counters()); n != slots {
		t.Fatalf("%d counters", n)
	}
	all := 0.0
	for _, c := range top.Counters() {
		all += c.Weight
		if top.Get(c.Key) != c || c.Weight < truth[c.Key] || c.Weight-c.Error > truth[c.Key] {
			t.Errorf("%+v, true weight %v", c, truth[c.Key])
		}
	}
	if all != sum {
		t.Errorf("total weight %v, want %v", all, sum)
	}
	for key, weight := range truth {
		if weight > sum/slots && top.Get(key) == nil {
			t.Errorf("key %d, with weight %v of %v, is not tracked", key, weight, sum)
		}
	}
}

// A key whose whole weight is removed frees its slot, and the next key inherits no weight.
func TestTopKRemoveFreesSlot(t *testing.T) {
	top := NewTopK[string, int](1)
	top.Add("a", 2)
	for i, want := range []bool{true, true, false} {
		if got := top.Remove("a", 1); got != want {
			t.Errorf("removal %d: %v", i, got)
		}
	}
	if top.Get("a") != nil {
		t.Error("key a is still tracked")
	}
	if c, fresh := top.Add("b", 1); !fresh || c.Weight != 1 || c.Error != 0 {
		t.Errorf("%+v", c)
	}
	if c, fresh := top.Add("c", 1); !fresh || c.Weight != 2 || c.Error != 1 || top.Get("b") != nil {
		t.Errorf("%+v", c)
	}
}

func TestBitSetsContainAddedValues(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var small Hashes64
	var large Hashes128
	var all ByteSet
	for i := range 256 {
		h := r.Uint64()
		small.Add(h)
		large.Add(h)
		if all.Has(byte(i)) {
			t.Errorf("%d is in the set before it was added", i)
		}
		all.Add(byte(i))
		if !small.Has(h) || !large.Has(h) || !all.Has(byte(i)) || all.Len() != i+1 || small.Len() > i+1 || large.Len() > i+1 {
			t.Fatalf("after %d: %d, %d and %d", i+1, small.Len(), large.Len(), all.Len())
		}
	}
	if small.Len() < 56 || large.Len() < 96 {
		t.Errorf("256 hashes set only %d and %d bits", small.Len(), large.Len())
	}
	small.Remove(0)
	if small.Has(1) || !small.Has(1<<63) {
		t.Errorf("%b", small)
	}
}

func TestDistinctEstimatesCardinality(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, n := range []int{0, 1, 60, 2000, 5000} {
		var a, b DistinctCounter
		for i := range n {
			h := r.Uint64()
			a.Add(h)
			if i%2 == 0 {
				b.Add(h)
			}
			if !a.Has(h) {
				t.Fatal("an added hash is missing")
			}
		}
		union := a.Union(&b)
		text, err := union.MarshalText()
		var again DistinctCounter
		if e := again.UnmarshalText(text); err != nil || e != nil || again != union || again.UnmarshalText(text[4:]) == nil {
			t.Errorf("%s is read as %v: %v, %v", text, again, err, e)
		}
		if got := union.Len(); got < n*9/10 || got > n*11/10 {
			t.Errorf("%d different hashes count as %d", n, got)
		}
	}
}
