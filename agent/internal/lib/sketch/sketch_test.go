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
		t.Fatalf("got %d counters, want %d", n, slots)
	}
	total := 0.0
	for _, c := range top.Counters() {
		total += c.Weight
		if got := top.Get(c.Key); got != c {
			t.Errorf("Get(%d) = %+v, want the counter %+v", c.Key, got, c)
		}
		if want := truth[c.Key]; c.Weight < want || c.Weight-c.Error > want {
			t.Errorf("counter = %+v, want its bounds to include the true weight %v", c, want)
		}
	}
	if total != sum {
		t.Errorf("total weight %v, want %v", total, sum)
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
			t.Errorf("Remove number %d = %t, want %t", i+1, got, want)
		}
	}
	if top.Get("a") != nil {
		t.Error("key a is still tracked")
	}

	if c, fresh := top.Add("b", 1); !fresh || c.Weight != 1 || c.Error != 0 {
		t.Errorf("Add to a free slot = %+v, %t; want a fresh counter with weight 1 and no error", c, fresh)
	}
	if c, fresh := top.Add("c", 1); !fresh || c.Weight != 2 || c.Error != 1 {
		t.Errorf("Add to a full TopK = %+v, %t; want a fresh counter with weight 2 and error 1", c, fresh)
	}
	if top.Get("b") != nil {
		t.Error("key b is still tracked after its eviction")
	}
}

func TestBitSetsContainAddedValues(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var small Hashes64
	var large Hashes128
	var exact ByteSet

	for i := range 256 {
		h := r.Uint64()
		small.Add(h)
		large.Add(h)

		if exact.Has(byte(i)) {
			t.Errorf("%d is in the set before it was added", i)
		}
		exact.Add(byte(i))
		if got := exact.Len(); !exact.Has(byte(i)) || got != i+1 {
			t.Fatalf("ByteSet after adding %d: Has() = %t and Len() = %d, want true and %d",
				i, exact.Has(byte(i)), got, i+1)
		}
		if !small.Has(h) || !large.Has(h) {
			t.Fatalf("Has(%#x) = %t and %t after Add, want true for both sizes", h, small.Has(h), large.Has(h))
		}
		if small.Len() > i+1 || large.Len() > i+1 {
			t.Fatalf("Len() = %d and %d, want at most %d", small.Len(), large.Len(), i+1)
		}
	}

	if small.Len() < 56 || large.Len() < 96 {
		t.Errorf("256 hashes set %d and %d bits, want at least 56 and 96", small.Len(), large.Len())
	}

	small.Remove(0)
	if small.Has(1) || !small.Has(1<<63) {
		t.Errorf("bitmap after Remove(0) = %b, want bit 0 clear and bit 32 set", small)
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
		if err != nil {
			t.Fatalf("MarshalText: %v", err)
		}
		var again DistinctCounter
		if err := again.UnmarshalText(text); err != nil || again != union {
			t.Errorf("UnmarshalText(%s) = %v and yields %v, want %v", text, err, again, union)
		}
		if again.UnmarshalText(text[4:]) == nil {
			t.Error("UnmarshalText of a truncated text succeeded, want an error")
		}

		if got := union.Len(); got < n*9/10 || got > n*11/10 {
			t.Errorf("Len() = %d, want within 10%% of %d", got, n)
		}
	}
}
