package bpf

import (
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// This file has the parts that the benchmarks and the stress tests share.

type benchSize struct {
	name string
	n    int
}

func benchSizes() []benchSize {
	sizes := []benchSize{{"1k", 1_000}, {"100k", 100_000}, {"1M", 1_000_000}}
	if os.Getenv("MXSHIELD_BENCH_10M") != "" {
		sizes = append(sizes, benchSize{"10M", 10_000_000})
	}
	return sizes
}

// benchSource matches permute_source() in c/test/random_source.h.
func benchSource(x uint32) uint32 {
	x ^= x >> 16
	x *= 0x7feb352d
	x ^= x >> 15
	x *= 0x846ca68b
	x ^= x >> 16
	return x
}

// generatedPrefix returns the /32 of the generated source with the number i. Sources with different numbers differ.
func generatedPrefix(i uint32) netip.Prefix { return exactV4Prefix(benchSource(i)) }

// generatedKey returns the key of generatedPrefix(i) in the exact table.
func generatedKey(i int) uint64 { return uint64(benchSource(uint32(i))) }

// benchNet is 2001:db8::/32 in packet byte order. The generated source forms the other half of the /64.
const benchNet = 0xb80d0120

func generatedPrefixV6(i uint32) netip.Prefix {
	return exactV6Prefix(uint64(benchSource(i))<<32 | benchNet)
}

// blockSources blocks the first size generated sources.
func blockSources(tb testing.TB, s *Shield, size int, prefix func(uint32) netip.Prefix) {
	s.SetMany(size, func(yield func(netip.Prefix, uint8, time.Time) bool) {
		for i := range size {
			yield(prefix(uint32(i)), ScopeAll, noExpiry)
		}
	}, func(_ netip.Prefix, err error) { tb.Fatal(err) })
}

// benchRounds is large, and a round is short, so that a brief disturbance affects all cells equally.
const benchRounds = 31

// runWarm warms the cache with the tables of a cell, and then returns the result of one run.
func runWarm[C any](cell C, run func(c C, packets int) float64) float64 {
	run(cell, 60_000) // several times the 20,000 lines of a 1.25 MB L2 cache
	return run(cell, 20_000)
}

func median(samples []float64) float64 {
	samples = slices.Sorted(slices.Values(samples))
	return samples[len(samples)/2]
}

// threadTime returns the CPU time of the current thread, which excludes time used by other processes.
func threadTime(tb testing.TB) time.Duration {
	var t unix.Timespec
	must(tb, unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t))
	return time.Duration(t.Nano())
}
