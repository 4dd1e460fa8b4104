package bpf

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"testing"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/bench"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// lineRate is the packet rate of 10 Gigabit Ethernet with frames of the minimum size, in millions per second.
const lineRate = 14.88

// BenchmarkPacketRate measures how many packets one core handles per second of CPU time, for each kind of traffic in
// benchTraffics and each filter in benchFilters. The metrics are in millions of packets per second:
//
//	program       only the program, run by BPF_PROG_TEST_RUN. A NIC's driver adds its own cost to this
//	2-cores       the same on two cores at once, in total
//	1-core-1-ip   like program, if all packets come from one blocked address or network
//	2-cores-1-ip  the same on two cores, which then count the drops of one entry
//	hot           like program, if all packets come from 1,000 entries of the blocklist
//
// scripts/bench/packets measures the whole receive path.
//
// cores-10GbE is the number of cores that the program alone needs for lineRate. A metric with the suffix "-ratio" is
// mxshield's rate divided by the filter's. The filters take turns, and each rate covers all rounds, so a change in the
// speed of a shared machine affects them alike.
//
// To measure a change of the C code, set MXSHIELD_BENCH_BEFORE to a copy of the earlier shield_bpfel.o. It is
// measured in the same rounds, as the filters "before" and "before_tc".
func BenchmarkPacketRate(b *testing.B) {
	requireBPF(b)
	for _, size := range benchSizes()[:3] { // up to 1M
		for _, traffic := range benchTraffics {
			if !traffic.isMain() && size.name != "100k" {
				continue
			}

			b.Run(fmt.Sprintf("size=%s/set=%s", size.name, traffic.name), func(b *testing.B) {
				samples := measurePacketRates(b, traffic, traffic.blocklist(b, size.n))
				for _, f := range benchFilters() {
					b.Run("filter="+f.name, func(b *testing.B) {
						reportPacketRates(b, samples[f.name], samples["mxshield"])
					})
				}
			})
		}
	}
}

// A benchTraffic is one kind of packets, together with the kind of blocklist that they meet.
type benchTraffic struct {
	name        string
	blocklist   func(b *testing.B, size int) []netip.Prefix
	packet      frame // its source is replaced with a random one
	isBlocked   bool  // the sources are on the blocklist
	isFloodMode bool  // admission control drops the SYNs of unknown clients
}

var benchTraffics = []benchTraffic{
	{name: "addresses", blocklist: benchAddresses, packet: frame{src: "0.0.0.0", port: 25}, isBlocked: true},
	{name: "networks", blocklist: benchScatteredNetworks, packet: frame{src: "0.0.0.0", port: 25}, isBlocked: true},
	{name: "ipv6", blocklist: benchAddressesV6, packet: frame{src: "::", port: 25}, isBlocked: true},
	{name: "spoofed", blocklist: benchAddresses, packet: frame{src: "0.0.0.0", port: 25}, isFloodMode: true},
	{name: "pass_mail", blocklist: benchAddresses, packet: frame{src: "0.0.0.0", port: 25, flags: tcpACK}},
	{name: "pass_other", blocklist: benchAddresses, packet: frame{src: "0.0.0.0", port: 443, flags: tcpACK}},
}

func (t benchTraffic) isV6() bool      { return netip.MustParseAddr(t.packet.src).Is6() }
func (t benchTraffic) isDropped() bool { return t.isBlocked || t.isFloodMode }

// isMain reports whether the traffic is measured at all sizes.
func (t benchTraffic) isMain() bool { return t.isBlocked && !t.isV6() }

// randomSource returns a function that picks the source of a packet.
func (t benchTraffic) randomSource(b *testing.B, blocked []netip.Prefix) func() netip.Addr {
	if t.isBlocked {
		return randomAddrIn(blocked)
	}
	allowed, known := floodExemptions(b)
	return randomAddrOutside(slices.Concat(blocked, allowed, known))
}

func benchAddresses(_ *testing.B, n int) []netip.Prefix {
	list := make([]netip.Prefix, n)
	for i := range list {
		list[i] = generatedPrefix(uint32(i))
	}
	return list
}

func benchAddressesV6(_ *testing.B, n int) []netip.Prefix {
	r := rand.New(rand.NewPCG(7, 8))
	list := make([]netip.Prefix, n)
	for i := range list {
		list[i] = netip.PrefixFrom(randomAddr(r, true), 64)
	}
	return list
}

func benchScatteredNetworks(b *testing.B, n int) []netip.Prefix {
	return benchNetworks(b, "scattered", n)
}

// reportPacketRates reports one filter. The maps hold its rates and those of mxshield, by metric and round.
func reportPacketRates(b *testing.B, samples, mxshield map[string][]float64) {
	if samples == nil {
		b.Skip("skipped: the filter is not available for this set")
	}

	b.ReportMetric(0, "ns/op")
	for metric, rates := range samples {
		rate := overallRate(rates)
		b.ReportMetric(rate, metric)
		b.ReportMetric(overallRate(mxshield[metric])/rate, metric+"-ratio")
		if metric == "program" {
			b.ReportMetric(lineRate/rate, "cores-10GbE")
		}
	}
}

// overallRate returns the rate over several rounds with the same number of packets.
func overallRate(rates []float64) float64 {
	var seconds float64
	for _, rate := range rates {
		seconds += 1 / rate
	}
	return float64(len(rates)) / seconds
}

// A rateMeasurement measures one metric of one filter.
type rateMeasurement struct {
	filter, metric string
	run            func() float64
}

// measurePacketRates measures all filters, interleaved, and returns the rates of each round by filter and metric.
func measurePacketRates(b *testing.B, traffic benchTraffic, blocked []netip.Prefix) map[string]map[string][]float64 {
	all := prepareMeasurements(b, traffic, blocked)

	// The speed of a virtual CPU changes within seconds, so the measurements that are compared follow one another.
	slices.SortStableFunc(all, func(a, b rateMeasurement) int { return cmp.Compare(a.metric, b.metric) })

	samples := map[string]map[string][]float64{}
	const rounds = 15
	for range rounds {
		for _, m := range all {
			if samples[m.filter] == nil {
				samples[m.filter] = map[string][]float64{}
			}
			samples[m.filter][m.metric] = append(samples[m.filter][m.metric], m.run())
		}
	}
	return samples
}

// prepareMeasurements loads each filter, and returns the measurements that apply to it.
func prepareMeasurements(b *testing.B, traffic benchTraffic, blocked []netip.Prefix) (all []rateMeasurement) {
	if _, err := bench.ToolsRoot(b); err != nil {
		testenv.Require(b, testenv.Packages(err))
	}

	sources := newSourceArray(b, traffic.randomSource(b, blocked))
	// The first address of the list is 0.0.0.0, which needs a second lookup; see select_slot_v4 in c/exact_table.h.
	oneEntry := newSourceArray(b, randomAddrIn(blocked[1:2]))
	hotEntries := newSourceArray(b, randomAddrIn(blocked[:1000]))

	for _, f := range benchFilters() {
		installed, err := f.install(b, traffic, blocked)
		if err != nil {
			b.Logf("%s: %v", f.name, err)
			continue
		}

		// add adds a measurement of the program alone, on the given number of cores.
		add := func(metric string, cores int, sources *ebpf.Map) {
			var generators []*ebpf.Program
			for core := range min(cores, runtime.NumCPU()) {
				generators = append(generators, newGenerator(b, installed, traffic, sources, core))
			}
			run := func() float64 { return programRate(b, installed, traffic, generators) }
			all = append(all, rateMeasurement{f.name, metric, run})
		}
		add("program", 1, sources)
		add("2-cores", 2, sources)
		if traffic.isBlocked {
			add("hot", 1, hotEntries)
			add("1-core-1-ip", 1, oneEntry)
			add("2-cores-1-ip", 2, oneEntry)
		}
	}
	return all
}

// newGenerator returns a program that runs the filter on packets from the given sources. Each core starts elsewhere in
// the list.
func newGenerator(b *testing.B, f installedFilter, traffic benchTraffic, sources *ebpf.Map, core int) *ebpf.Program {
	spec, err := bench.LoadFlood()
	must(b, err)

	name := bench.FloodProgMxshieldFlood
	if f.prog.Type() != ebpf.XDP {
		name = bench.FloodProgMxshieldFloodTc
	}
	spec.Programs = map[string]*ebpf.ProgramSpec{name: spec.Programs[name]}
	spec.Programs[name].Flags = f.flags // the kernel requires the same flags for both programs
	spec.Maps["bench_sources"].MaxEntries = benchSourceCount
	must(b, spec.Variables["bench_run"].Set(uint32(core*benchSourceCount/2)))
	if traffic.isV6() {
		must(b, spec.Variables["flood_v6"].Set(uint32(1)))
	}

	opts := ebpf.CollectionOptions{MapReplacements: map[string]*ebpf.Map{"bench_sources": sources}}
	coll, err := ebpf.NewCollectionWithOptions(spec, opts)
	must(b, err)
	b.Cleanup(coll.Close)
	must(b, coll.Maps["flood_target"].Put(uint32(0), f.prog))
	return coll.Programs[name]
}

// programRate runs each generator on a core of its own, all at once, and returns the sum of their rates.
func programRate(b *testing.B, f installedFilter, traffic benchTraffic, generators []*ebpf.Program) (total float64) {
	const packets = 1_000_000 // enough for the runs to overlap, although the kernel starts them one after the other
	want := f.verdict(traffic)
	if f.renew != nil {
		f.renew()
	}

	rates := make([]float64, len(generators))
	var all sync.WaitGroup
	for i, prog := range generators {
		all.Go(func() {
			runtime.LockOSThread() // never unlocked, so the pinned thread exits with the goroutine
			var cpu unix.CPUSet
			cpu.Set(i)
			if err := unix.SchedSetaffinity(0, &cpu); err != nil {
				b.Error(err)
			}

			start := threadTime(b)
			got, err := prog.Run(&ebpf.RunOptions{Data: traffic.packet.bytes(), Repeat: packets})
			if err != nil || int32(got) != want {
				b.Errorf("verdict %d, want %d: %v", int32(got), want, err)
			}
			rates[i] = packets / (threadTime(b) - start).Seconds() / 1e6
		})
	}
	all.Wait()

	for _, r := range rates {
		total += r
	}
	return total
}
