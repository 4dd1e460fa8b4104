package sketch

import (
	"math/rand/v2"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// For any mix of additions and removals, no weight is underestimated, none is overestimated by more than its Error, and
// the total weight is preserved.
func TestTopKStaysWithinErrorBounds(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	const slots = 16
	top := NewTopK[int, string](slots)

	// Small keys are the most frequent. Every tenth step tries to remove weight instead of adding it.
	truth := map[int]float64{}
	sum := 0.0
	for i := range 20_000 {
		key := int(r.ExpFloat64() * 20)
		if i%10 == 0 && truth[key] > 0 {
			removed := top.Remove(key, 1)
			if removed {
				truth[key]--
				sum--
				continue
			}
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

	// A key with more than a slot's share of the weight must be tracked.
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

	counter, fresh := top.Add("b", 1)
	if !fresh || counter.Weight != 1 || counter.Error != 0 {
		t.Errorf("Add to a free slot = %+v, %t; want a fresh counter with weight 1 and no error", counter, fresh)
	}

	// In contrast, a key that evicts another inherits its weight as the error.
	counter, fresh = top.Add("c", 1)
	if !fresh || counter.Weight != 2 || counter.Error != 1 {
		t.Errorf("Add to a full TopK = %+v, %t; want a fresh counter with weight 2 and error 1", counter, fresh)
	}
	if top.Get("b") != nil {
		t.Error("key b is still tracked after its eviction")
	}
}

func TestBitSetsContainAddedValues(t *testing.T) {
	type hashSet interface {
		Add(hash uint64)
		Has(hash uint64) bool
		Len() int
	}

	// On average, 256 random hashes set 63 of 64 bits, and 111 of 128.
	for name, tt := range map[string]struct {
		set    hashSet
		minLen int
	}{
		"Hashes64":  {new(Hashes64), 56},
		"Hashes128": {new(Hashes128), 96},
	} {
		t.Run(name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(1, 2))
			for added := 1; added <= 256; added++ {
				hash := r.Uint64()
				tt.set.Add(hash)

				if !tt.set.Has(hash) {
					t.Fatalf("Has(%#x) = false after Add, want true", hash)
				}
				if got := tt.set.Len(); got > added {
					t.Fatalf("Len() = %d, want at most the %d added hashes", got, added)
				}
			}

			if got := tt.set.Len(); got < tt.minLen {
				t.Errorf("Len() after 256 hashes = %d, want at least %d", got, tt.minLen)
			}
		})
	}
}

// Only the upper six bits of a hash select its bit, so Remove affects all hashes that share them.
func TestHashes64RemoveClearsOneBit(t *testing.T) {
	const removed, sameBit, otherBit uint64 = 0, 1, 1 << 63
	var set Hashes64
	set.Add(sameBit)
	set.Add(otherBit)

	set.Remove(removed)

	if set.Has(sameBit) {
		t.Errorf("Has(%#x) after Remove(%#x) = true, want false", sameBit, removed)
	}
	if !set.Has(otherBit) {
		t.Errorf("Has(%#x) after Remove(%#x) = false, want true", otherBit, removed)
	}
}

func TestByteSetIsExact(t *testing.T) {
	var set ByteSet
	for i := range 256 {
		if set.Has(byte(i)) {
			t.Errorf("Has(%d) before Add = true, want false", i)
		}

		set.Add(byte(i))

		if !set.Has(byte(i)) {
			t.Fatalf("Has(%d) after Add = false, want true", i)
		}
		if got := set.Len(); got != i+1 {
			t.Fatalf("Len() after Add(%d) = %d, want %d", i, got, i+1)
		}
	}
}

func TestDistinctEstimatesCardinality(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, n := range []int{0, 1, 60, 2000, 5000} {
		// The second counter has half of the same hashes, which the union must not count twice.
		var all, half DistinctCounter
		for i := range n {
			hash := r.Uint64()
			all.Add(hash)
			if i%2 == 0 {
				half.Add(hash)
			}
			if !all.Has(hash) {
				t.Fatalf("Has(%#x) = false after Add, want true", hash)
			}
		}

		union := all.Union(&half)
		if got := union.Len(); got < n*9/10 || got > n*11/10 {
			t.Errorf("Len() = %d, want within 10%% of %d", got, n)
		}
		checkTextEncoding(t, union)
	}
}

// checkTextEncoding checks that a counter can be decoded from its text, but not from a part of it.
func checkTextEncoding(t *testing.T, counter DistinctCounter) {
	t.Helper()
	text, err := counter.MarshalText()
	if err != nil {
		t.Fatalf("MarshalText: %v", err)
	}

	var decoded DistinctCounter
	if err := decoded.UnmarshalText(text); err != nil {
		t.Fatalf("UnmarshalText(%s): %v", text, err)
	}
	if decoded != counter {
		t.Errorf("UnmarshalText(%s) yields %v, want %v", text, decoded, counter)
	}

	if err := decoded.UnmarshalText(text[4:]); err == nil {
		t.Error("UnmarshalText of a truncated text succeeded, want an error")
	}
}
