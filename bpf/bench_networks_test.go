package bpf

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"maps"
	"math/bits"
	"math/rand/v2"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/bench"
)

// BenchmarkNetworks measures the blocklist with n blocked clients and n blocked networks. ns/run includes reading the
// next source from an array, and "ratio" compares ns/run with the same number of clients and no networks. The cases are
// hit (a random address in a random network) and miss (a random unblocked address), for these sets of networks:
//
//	scattered  random positions, as in a feed of abusive networks
//	adjacent   runs of adjacent networks, as in the list of a country
//	v6         IPv6 networks from /29 to /48
//	file       a random sample of the IPv4 prefixes in the file that MXSHIELD_BENCH_NETWORKS names, if it has enough
func BenchmarkNetworks(b *testing.B) {
	requireBPF(b)
	for _, size := range benchSizes()[:3] { // up to 1M
		benchmarkNetworks(b, size)
	}
}

func benchmarkNetworks(b *testing.B, size benchSize) {
	var measured map[networkCell]networkCost
	for _, c := range networkCells() {
		if c.isBaseline() {
			continue
		}
		b.Run(fmt.Sprintf("size=%s/case=%s_%s", size.name, c.kind, c.set), func(b *testing.B) {
			if measured == nil {
				measured = measureNetworks(b, size.n)
			}
			if measured[c].ns == 0 {
				b.Skip("skipped: the file has too few prefixes")
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(measured[c].ns, "ns/run")
			b.ReportMetric(measured[c].ratio, "ratio")
		})
	}
}

// A networkCell is one measurement: a set of networks, and "hit" or "miss". The sets "clients" have no networks.
type networkCell struct{ set, kind string }

func (c networkCell) isBaseline() bool { return strings.HasPrefix(c.set, "clients") }
func (c networkCell) v6() bool         { return strings.HasSuffix(c.set, "v6") }

func (c networkCell) baseline() networkCell {
	if c.v6() {
		return networkCell{"clients_v6", c.kind}
	}
	return networkCell{"clients", c.kind}
}

func networkCells() (cells []networkCell) {
	for _, set := range []string{"clients", "scattered", "adjacent", "file", "clients_v6", "v6"} {
		if set != "file" || os.Getenv("MXSHIELD_BENCH_NETWORKS") != "" {
			cells = append(cells, networkCell{set, "hit"}, networkCell{set, "miss"})
		}
	}
	return cells
}

// These tables hold the share of each prefix length, in tenths of a percent.
var (
	networkLengthsV4 = [...]int{
		14: 2, 15: 3, 16: 15, 17: 10, 18: 15, 19: 30, 20: 45, 21: 50, 22: 130, 23: 100,
		24: 450, 25: 20, 26: 20, 27: 20, 28: 20, 29: 20, 30: 20, 31: 30,
	}
	networkLengthsV6 = [...]int{29: 150, 32: 400, 36: 30, 40: 50, 44: 50, 48: 320}
)

// randomLength draws a prefix length from a table of shares.
func randomLength(r *rand.Rand, shares []int) int {
	n := r.IntN(1000)
	for length, share := range shares {
		n -= share
		if n < 0 {
			return length
		}
	}
	panic("the shares do not add up to 1000")
}

// addrV4 returns the IPv4 address with the given number.
func addrV4(host uint32) netip.Addr { return exactV4Prefix(bits.ReverseBytes32(host)).Addr() }

// randomAddr returns a random IPv4 address, or a random /64 in 2000::/3.
func randomAddr(r *rand.Rand, v6 bool) netip.Addr {
	if v6 {
		// The key's low byte is the first of the address, and must begin with the bits 001.
		return exactV6Prefix(r.Uint64()&^0xe0 | 0x20).Addr()
	}
	return addrV4(r.Uint32())
}

// benchNetworks returns n distinct networks of the given set, or nil if the file has too few.
func benchNetworks(b *testing.B, set string, n int) (list []netip.Prefix) {
	r := rand.New(rand.NewPCG(1, 2))
	if set == "file" {
		text, err := os.ReadFile(os.Getenv("MXSHIELD_BENCH_NETWORKS"))
		must(b, err)
		for word := range strings.FieldsSeq(string(text)) {
			if p, err := netip.ParsePrefix(word); err == nil && p.Addr().Is4() && !p.IsSingleIP() {
				list = append(list, p.Masked())
			}
		}

		if len(list) < n {
			return nil
		}
		r.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
		return list[:n]
	}

	seen := map[netip.Prefix]bool{}
	next := uint32(0)
	for len(list) < n {
		p := netip.PrefixFrom(randomAddr(r, true), randomLength(r, networkLengthsV6[:])).Masked()
		if set != "v6" {
			length := randomLength(r, networkLengthsV4[:])
			if set == "adjacent" && length > 24 {
				continue // registries hardly allocate such networks
			}
			// Place the network after the previous one, or at random. A run of adjacent networks has eight on average.
			size := uint32(1) << (32 - length)
			next = (next + size - 1) &^ (size - 1) // rounds up to a multiple of the size
			if set != "adjacent" || r.IntN(8) == 0 {
				next = r.Uint32() &^ (size - 1)
			}
			p = netip.PrefixFrom(addrV4(next), length)
			next += size
		}

		if !seen[p] {
			list = append(list, p)
			seen[p] = true
		}
	}
	return list
}

// benchSourceCount is BENCH_SOURCES in c/test/listed_source.h.
const benchSourceCount = 1 << 20

// newSourceArray returns a map for bench_sources that is filled with the results of next.
func newSourceArray(b *testing.B, next func() netip.Addr) *ebpf.Map {
	m, err := ebpf.NewMap(&ebpf.MapSpec{
		Type:       ebpf.Array,
		KeySize:    4,
		ValueSize:  8,
		MaxEntries: benchSourceCount,
		Flags:      unix.BPF_F_MMAPABLE,
	})
	must(b, err)
	b.Cleanup(func() { m.Close() })

	mem, err := mmapArray(m, "bench_sources")
	must(b, err)
	sources := unsafe.Slice((*[8]byte)(unsafe.Pointer(&mem[0])), benchSourceCount)
	for i := range sources {
		copy(sources[i][:], next().AsSlice())
	}
	must(b, unix.Munmap(mem))
	return m
}

// randomAddrIn returns a function that picks a random prefix, and a random address in it.
func randomAddrIn(list []netip.Prefix) func() netip.Addr {
	r := rand.New(rand.NewPCG(3, 4))
	return func() netip.Addr {
		p := list[r.IntN(len(list))]
		var a [16]byte
		n := copy(a[:], p.Addr().AsSlice())
		// Randomize the bits after the prefix, within the first 64.
		binary.BigEndian.PutUint64(a[:], binary.BigEndian.Uint64(a[:])|r.Uint64()>>p.Bits())
		addr, _ := netip.AddrFromSlice(a[:n])
		return addr
	}
}

// randomAddrOutside returns a function that picks a random address that is in none of the prefixes.
func randomAddrOutside(list []netip.Prefix) func() netip.Addr {
	r := rand.New(rand.NewPCG(5, 6))
	blocked := bench.PrefixSet(list)
	return func() netip.Addr {
		for {
			if a := randomAddr(r, list[0].Addr().Is6()); !blocked.Contains(a) {
				return a
			}
		}
	}
}

type networkCost struct{ ns, ratio float64 }

// measureNetworks measures all cells of one size, interleaved.
func measureNetworks(b *testing.B, size int) map[networkCell]networkCost {
	progs := map[networkCell]*ebpf.Program{}
	var cells []networkCell
	// The two cells of each set share a shield.
	for pair := range slices.Chunk(networkCells(), 2) {
		hit := pair[0]
		miss := pair[1]

		blocked := make([]netip.Prefix, size)
		r := rand.New(rand.NewPCG(7, 8))
		for i := range blocked {
			blocked[i] = generatedPrefix(uint32(i))
			if hit.v6() {
				blocked[i] = netip.PrefixFrom(randomAddr(r, true), 64)
			}
		}

		targets := blocked
		if !hit.isBaseline() {
			targets = benchNetworks(b, hit.set, size)
			if targets == nil {
				continue
			}
			blocked = append(blocked, targets...)
		}

		s := openTestShield(b, Options{MaxExact: size, MaxCIDRs: 2 * size, Log: slog.New(slog.DiscardHandler)})
		blockSources(b, s, len(blocked), func(i uint32) netip.Prefix { return blocked[i] })
		sources := map[networkCell]func() netip.Addr{hit: randomAddrIn(targets), miss: randomAddrOutside(blocked)}
		for c, next := range sources {
			progs[c] = loadListedProgram(b, s, newSourceArray(b, next), c.v6())
		}

		if !hit.isBaseline() {
			cells = append(cells, hit, miss)
		}
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	run := func(c networkCell, n int) float64 {
		f := frame{src: "192.0.2.1", port: 25}
		if c.v6() {
			f.src = "2001:db8::1"
		}

		start := threadTime(b)
		ret, err := progs[c].Run(&ebpf.RunOptions{Data: f.bytes(), Repeat: uint32(n)})
		took := threadTime(b) - start
		must(b, err)

		if want := map[string]uint32{"hit": xdpDrop, "miss": xdpPass}[c.kind]; ret != want {
			b.Fatalf("%v: verdict %d, want %d", c, ret, want)
		}
		return float64(took.Nanoseconds()) / float64(n)
	}

	// Each sample is divided by a sample of its baseline from just before, because the speed of a shared CPU varies.
	times := map[networkCell][]float64{}
	ratios := map[networkCell][]float64{}
	for range benchRounds {
		for _, c := range cells {
			baseline := runWarm(c.baseline(), run)
			ns := runWarm(c, run)
			times[c] = append(times[c], ns)
			ratios[c] = append(ratios[c], ns/baseline)
		}
	}

	costs := map[networkCell]networkCost{}
	for _, c := range cells {
		costs[c] = networkCost{median(times[c]), median(ratios[c])}
	}
	return costs
}

// loadListedProgram loads mxshield_listed of c/test/bench.c with the settings and maps of s.
func loadListedProgram(b *testing.B, s *Shield, sources *ebpf.Map, isV6 bool) *ebpf.Program {
	const program = "mxshield_listed"
	spec, err := bench.LoadBench()
	must(b, err)
	spec.Programs = map[string]*ebpf.ProgramSpec{program: spec.Programs[program]}

	replace := maps.Clone(s.tables.gen.maps)
	replace["bench_sources"] = sources
	for name, m := range replace {
		spec.Maps[name].MaxEntries = m.MaxEntries()
	}

	must(b, spec.Variables["clock"].Set(s.jiffies.constants()))
	must(b, setPortConstants(spec, s.builder.opts))
	if isV6 {
		must(b, spec.Variables["bench_v6"].Set(uint32(1)))
	}

	coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: replace})
	must(b, err)
	b.Cleanup(coll.Close)
	return coll.Programs[program]
}
