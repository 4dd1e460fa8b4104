// Package seeds provides the seeds for randomized tests.
package seeds

import (
	"flag"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// ForTest returns the random seed for t. The seed is normally fixed, so that test results only depend on the code. Long
// runs (MXSHIELD_TEST_LONG=1) use a new seed each time to find unexpected failures. Set MXSHIELD_TEST_SEED=N to
// reproduce a run.
func ForTest(t testing.TB) uint64 {
	t.Helper()

	seed := uint64(1)
	if testenv.Long.IsMet() {
		seed = uint64(time.Now().UnixNano())
	}
	if s := os.Getenv("MXSHIELD_TEST_SEED"); s != "" {
		n, err := strconv.ParseUint(s, 10, 64)
		if err != nil {
			t.Fatalf("MXSHIELD_TEST_SEED: %v", err)
		}
		seed = n
	}

	t.Logf("seed %d", seed)
	return seed
}

// ForRapid fixes the seed of package rapid, except in long runs. Call it in TestMain; -rapid.seed still overrides it.
func ForRapid() {
	if !testenv.Long.IsMet() {
		_ = flag.Set("rapid.seed", "1") // fails only if the tests do not use rapid
	}
}
