package outcomes

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// The searches look for clients that break a promise. A seed determines the client, the site and all timing.

// search calls try for each seed in MXSHIELD_SEEDS, such as 1-3000 or 4,17. Without that variable, it uses the first
// numSeeds, or two in short mode. It logs how often try has returned each text.
func search(t *testing.T, numSeeds int, try func(t *testing.T, seed uint64) string) {
	if testing.Short() {
		numSeeds = 2
	}

	var seeds []uint64
	for part := range strings.SplitSeq(cmp.Or(os.Getenv("MXSHIELD_SEEDS"), fmt.Sprint("1-", numSeeds)), ",") {
		var first, last uint64
		if n, _ := fmt.Sscanf(part, "%d-%d", &first, &last); n == 0 {
			t.Fatalf("MXSHIELD_SEEDS has %q, want a number or a range such as 1-3000", part)
		}
		for seed := first; seed <= max(first, last); seed++ {
			seeds = append(seeds, seed)
		}
	}

	var mu sync.Mutex
	counts := map[string]int{}
	t.Cleanup(func() {
		for _, text := range slices.Sorted(maps.Keys(counts)) {
			t.Logf("%5d %s", counts[text], text)
		}
	})

	const workers = 8
	for worker := range workers {
		t.Run(fmt.Sprint(worker), func(t *testing.T) {
			t.Parallel()
			for i := worker; i < len(seeds); i += workers {
				text := try(t, seeds[i])
				mu.Lock()
				counts[text]++
				mu.Unlock()
			}
		})
	}
}

func oneOf[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

func oneIn(r *rand.Rand, n int) bool { return r.IntN(n) == 0 }

// between returns a number whose logarithm is uniformly distributed.
func between(r *rand.Rand, low, high float64) int {
	return int(math.Round(low * math.Pow(high/low, r.Float64())))
}

func shuffle[T any](r *rand.Rand, list []T) {
	r.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
}
