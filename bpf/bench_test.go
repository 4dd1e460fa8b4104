package bpf

import (
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/bench"
)

// BenchmarkVerdict runs packets with the random sources of c/test/bench.h through these variants:
//
//	table=drop        only the source generator and XDP_DROP
//	table=parse       parsing up to the port
//	table=load        parsing and one load from a random word of the Bloom filter, which measures one cache miss
//	table=cacheline   the production verdict, with Bloom filter and counters
//	table=hash        the same with the hash maps of the first version
//	table=lpm         the same with only an LPM trie
//
// The cases are hit (a blocked source), miss (an unblocked source) and other_port (port 443). With the suffix _v6 the
// sources are /64s. For table=networks, see benchmarkNetworks. ns/run is the time per run, and ns/pkt excludes the
// generator (table=drop). Compare ratios rather than absolute values: all cells of one size are interleaved and
// measured in thread CPU time, and the median of the rounds is reported. Size 10M takes minutes and 4 GB, and runs only
// if MXSHIELD_BENCH_10M is set (to "lpm" to include the trie). `make bench` formats the results as tables.
//
// These are the results of earlier experiments, at size 1M on a busy virtual Xeon with 260 MB of shared cache, where
// differences of 3% are noise:
//
//   - Without the Bloom filter a hit costs 8% less (the CPU seems to fetch the word and the line in parallel).
//     Without the drop counter, or with a non-atomic increment, it costs 3% less.
//   - Prefetching the second line has no effect. A branchless search of both lines costs 4% more.
//   - A hit is therefore dominated by the one line's cache miss (150 of 172 ns on a virtual EPYC with 32 MB of shared
//     cache, which was used for the remaining results). BPF arrays always use 4 kB pages, and larger ones cannot be
//     requested. A loop in user space shows that huge pages would save nothing at 1M and a third at 10M.
//   - Replacing the filter with a bit in each line's padding that flags entries in their second line makes a hit 12%
//     cheaper, but a miss 2.4 times as expensive.
//   - With a filter of half the size, a miss costs 8% less at 1M, because more of it fits into the L2 cache, and a
//     hit costs the same. It has four times as many false positives, which would slow down small tables.
//   - On one core, neither the drop counters nor the totals have a measurable cost, whether atomic or not.
//   - SetMany takes the same time with chunks of 32 to 512 entries, and longer with 2048.
//   - Of the 130 ms that SetMany takes for a million entries, about 15 ms are spent verifying the new generation's
//     program. That was 45 ms before each extension header had one path and the lookup retries became functions.
func BenchmarkVerdict(b *testing.B) {
	requireBPF(b)
	for _, size := range benchSizes() {
		var measured map[benchCell]float64
		for _, c := range benchCells(size.n) {
			b.Run(fmt.Sprintf("table=%s/size=%s/case=%s", c.table, size.name, c.kind), func(b *testing.B) {
				if measured == nil {
					measured = measureVerdicts(b, size.n)
				}
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(measured[c], "ns/run")
				if c.table != "drop" {
					b.ReportMetric(measured[c]-measured[c.generator()], "ns/pkt")
				}
			})
		}
		if size.n <= 1_000_000 {
			benchmarkNetworks(b, size)
		}
	}
}

// A benchCell is one measurement of BenchmarkVerdict: a variant of the table, and a case.
type benchCell struct{ table, kind string }

func (c benchCell) v6() bool   { return strings.HasSuffix(c.kind, "_v6") }
func (c benchCell) miss() bool { return strings.HasPrefix(c.kind, "miss") }

// generator returns the baseline cell that measures only the cost of generating c's sources.
func (c benchCell) generator() benchCell {
	kind := "hit"
	if c.miss() {
		kind = "miss"
	}
	if c.v6() {
		kind += "_v6"
	}
	return benchCell{"drop", kind}
}

// benchCells returns the cells that are measured with the given number of entries.
func benchCells(size int) []benchCell {
	both := func(cells []benchCell, table, suffix string) []benchCell {
		return append(cells, benchCell{table, "hit" + suffix}, benchCell{table, "miss" + suffix})
	}
	var cells []benchCell
	for _, table := range []string{"drop", "parse", "load", "cacheline", "hash", "lpm"} {
		if table == "lpm" && size > 1_000_000 && os.Getenv("MXSHIELD_BENCH_10M") != "lpm" {
			continue // filling the trie takes a minute and a half
		}
		cells = both(cells, table, "")
		if table == "cacheline" {
			cells = append(cells, benchCell{table, "other_port"})
		}
	}
	if size <= 1_000_000 {
		for _, table := range []string{"drop", "parse", "cacheline", "hash"} {
			cells = both(cells, table, "_v6")
		}
	}
	return cells
}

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

// legacyMaps holds the hash maps of the first version, by name.
type legacyMaps map[string]*ebpf.Map

func newLegacyMaps(tb testing.TB, size int) legacyMaps {
	spec, err := bench.LoadHash()
	must(tb, err)

	made := legacyMaps{}
	for _, name := range []string{"exact_v4", "exact_v6", "cidr_v4"} {
		spec.Maps[name].MaxEntries = uint32(size) + 1
		made[name], err = ebpf.NewMap(spec.Maps[name])
		must(tb, err)
		tb.Cleanup(func() { made[name].Close() })
	}
	return made
}

// hashValue is a permanent block in the legacy maps.
var hashValue = bench.HashEntry{Until: ^uint64(0), Scope: ScopeAll}

// fillHash blocks the first size keys in a legacy hash map.
func fillHash[K any](tb testing.TB, m *ebpf.Map, size int, key func(i uint32) K) {
	keys := make([]K, size)
	values := make([]bench.HashEntry, size)
	for i := range keys {
		keys[i] = key(uint32(i))
		values[i] = hashValue
	}

	for i := 0; i < size; i += 10_000 {
		to := min(i+10_000, size)
		_, err := m.BatchUpdate(keys[i:to], values[i:to], nil)
		must(tb, err)
	}
}

// fillTrie blocks the first size generated sources in a legacy trie.
func fillTrie(tb testing.TB, m *ebpf.Map, size int, bits, mask uint32) {
	for i := range size {
		must(tb, putMapEntry(m, bench.HashCidrV4Key{Bits: bits, Addr: benchSource(uint32(i)) & mask}, &hashValue, ""))
	}
}

// measureVerdicts measures all cells of one size, interleaved, and returns the nanoseconds per run.
func measureVerdicts(b *testing.B, size int) map[benchCell]float64 {
	cells := benchCells(size)
	has := func(table, kind string) bool { return slices.Contains(cells, benchCell{table, kind}) }
	quiet := slog.New(slog.DiscardHandler)
	s := openTestShield(b, Options{MaxExact: size, Log: quiet})
	old := newLegacyMaps(b, size)

	blockSources(b, s, size, generatedPrefix)
	fillHash(b, old["exact_v4"], size, benchSource)
	if has("cacheline", "hit_v6") {
		blockSources(b, s, size, generatedPrefixV6)
		fillHash(b, old["exact_v6"], size, func(i uint32) uint64 { return uint64(benchSource(i))<<32 | benchNet })
	}
	if has("lpm", "hit") {
		fillTrie(b, old["cidr_v4"], size, 32, 0xffffffff)
	}

	// load returns the program of a cell, which uses the maps of the cell's table.
	load := func(c benchCell) *ebpf.Program {
		read := bench.LoadBench
		replace := s.tables.gen.maps
		if c.table == "hash" || c.table == "lpm" {
			read = bench.LoadHash
			replace = old
		}
		spec, err := read()
		must(b, err)

		// These are the values of enum bench_what in c/test/bench.h.
		what := map[string]uint32{"drop": 0, "parse": 1, "cacheline": 2, "hash": 2, "lpm": 3, "load": 5}[c.table]
		return loadBenchProgram(b, spec, "mxshield_bench", s, replace, map[string]uint32{
			"bench_what": what,
			"bench_miss": oneIf(c.miss()),
			"bench_v6":   oneIf(c.v6()),
			"bench_size": uint32(size),
		})
	}

	progs := map[benchCell]*ebpf.Program{}
	for _, c := range cells {
		progs[c] = load(c)
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// run sends n packets, checks the verdict, and returns the nanoseconds per packet.
	run := func(c benchCell, n int) float64 {
		f := frame{src: "192.0.2.1", port: 25}
		if c.v6() {
			f.src = "2001:db8::1"
		}
		if c.kind == "other_port" {
			f.port = 443
		}

		start := threadTime(b)
		ret, err := progs[c].Run(&ebpf.RunOptions{Data: f.bytes(), Repeat: uint32(n)})
		took := threadTime(b) - start
		must(b, err)

		want := uint32(xdpDrop)
		hasTable := slices.Contains([]string{"cacheline", "hash", "lpm"}, c.table)
		if hasTable && (c.miss() || c.kind == "other_port") {
			want = xdpPass
		}
		if ret != want {
			b.Fatalf("%v: verdict %d, want %d", c, ret, want)
		}
		return float64(took.Nanoseconds()) / float64(n)
	}

	samples := map[benchCell][]float64{}
	for range benchRounds {
		for _, c := range cells {
			samples[c] = append(samples[c], runWarm(c, run))
		}
	}

	medians := map[benchCell]float64{}
	for c, all := range samples {
		medians[c] = median(all)
	}
	return medians
}

// oneIf converts a condition to the value of a flag in the C code.
func oneIf(condition bool) uint32 {
	if condition {
		return 1
	}
	return 0
}

// loadBenchProgram loads a program of spec with the settings of s, the given maps and the given constants.
func loadBenchProgram(
	b *testing.B, spec *ebpf.CollectionSpec, program string,
	s *Shield, replace map[string]*ebpf.Map, constants map[string]uint32,
) *ebpf.Program {
	maps.DeleteFunc(spec.Programs, func(name string, _ *ebpf.ProgramSpec) bool { return name != program })
	for name, m := range replace {
		spec.Maps[name].MaxEntries = m.MaxEntries()
	}

	if v := spec.Variables["clock"]; v != nil {
		must(b, v.Set(s.jiffies.constants()))
	}
	must(b, setPortConstants(spec, s.builder.opts))
	for name, value := range constants {
		must(b, spec.Variables[name].Set(value))
	}

	coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: replace})
	must(b, err)
	b.Cleanup(coll.Close)
	return coll.Programs[program]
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
