package bpf

import (
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"testing"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// lineRate is the packet rate of 10 Gigabit Ethernet with frames of the minimum size, in millions per second.
const lineRate = 14.88

// BenchmarkPacketRate measures how many packets from blocked sources one core drops per second of CPU time, for the
// filters in benchFilters. The set is "addresses", or "networks" of mixed length; see benchNetworks. The metrics are in
// millions of packets per second:
//
//	program       only the XDP program, run by BPF_PROG_TEST_RUN. A NIC's driver adds its own cost to this
//	program-p10   the tenth percentile of the rounds; all other metrics are medians
//	2-cores       the same on two cores at once, in total
//	2-cores-1-ip  the same if all packets have one source, so that both cores update one drop counter
//	veth          the whole receive path of a veth; see vethBench
//
// cores-10GbE is the number of cores that the program alone needs for lineRate.
func BenchmarkPacketRate(b *testing.B) {
	requireBPF(b)
	for _, size := range benchSizes()[:3] {
		for _, set := range []string{"addresses", "networks"} {
			b.Run(fmt.Sprintf("size=%s/set=%s", size.name, set), func(b *testing.B) {
				samples := measurePacketRates(b, benchBlocklist(b, set, size.n))
				for _, f := range benchFilters {
					b.Run("filter="+f.name, func(b *testing.B) { reportPacketRates(b, samples[f.name]) })
				}
			})
		}
	}
}

func benchBlocklist(b *testing.B, set string, n int) []netip.Prefix {
	if set == "networks" {
		return benchNetworks(b, "scattered", n)
	}
	list := make([]netip.Prefix, n)
	for i := range list {
		list[i] = sourcePrefix(uint32(i))
	}
	return list
}

func reportPacketRates(b *testing.B, samples map[string][]float64) {
	if samples == nil {
		b.Skip("skipped: the filter is not available for this set")
	}
	b.ReportMetric(0, "ns/op")
	for metric, rates := range samples {
		b.ReportMetric(median(rates), metric)
	}
	if rates := slices.Sorted(slices.Values(samples["program"])); rates != nil {
		b.ReportMetric(rates[len(rates)/10], "program-p10")
		b.ReportMetric(lineRate/median(rates), "cores-10GbE")
	}
}

// measurePacketRates measures all filters, interleaved, and returns the rates of each round by filter and metric.
func measurePacketRates(b *testing.B, blocked []netip.Prefix) map[string]map[string][]float64 {
	if _, err := filterToolsRoot(b); err != nil { // the namespaces of the filters have no network for the download
		b.Skip("skipped:", err)
	}
	type measurement struct {
		filter, metric string
		run            func() float64
	}
	var all []measurement
	one := blocked[0].Addr()
	sources, oneSource := newSourceArray(b, randomAddrIn(blocked)), newSourceArray(b, func() netip.Addr { return one })
	for _, f := range benchFilters {
		veth, err := newVethBench(b, randomAddrIn(blocked))
		if err != nil {
			b.Skip("skipped:", err)
		}
		prog, err := f.install(b, blocked)
		if err != nil {
			b.Logf("%s: %v", f.name, err)
			continue
		}
		if f.name != "drop_all" {
			veth.checkFilter(b, blocked)
		}
		all = append(all, measurement{f.name, "veth", func() float64 { return veth.rate(b) }})
		if prog == nil {
			continue
		}
		add := func(metric string, cores int, sources *ebpf.Map) {
			var generators []*ebpf.Program
			for core := range min(cores, runtime.NumCPU()) {
				generators = append(generators, newGenerator(b, prog, f.flags, sources, core))
			}
			all = append(all, measurement{f.name, metric, func() float64 { return programRate(b, generators) }})
		}
		add("program", 1, sources)
		add("2-cores", 2, sources)
		add("2-cores-1-ip", 2, oneSource)
	}
	samples := map[string]map[string][]float64{}
	for range 11 {
		for _, m := range all {
			if samples[m.filter] == nil {
				samples[m.filter] = map[string][]float64{}
			}
			samples[m.filter][m.metric] = append(samples[m.filter][m.metric], m.run())
		}
	}
	return samples
}

// newGenerator returns a program that runs target on packets from the given sources. Each core starts elsewhere in
// the list. The kernel requires the same flags for both programs.
func newGenerator(b *testing.B, target *ebpf.Program, flags uint32, sources *ebpf.Map, core int) *ebpf.Program {
	spec, err := loadFlood()
	must(b, err)
	spec.Programs["mxshield_flood"].Flags, spec.Maps["bench_sources"].MaxEntries = flags, benchSourceCount
	must(b, spec.Variables["bench_run"].Set(uint32(core*benchSourceCount/2)))
	coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: map[string]*ebpf.Map{"bench_sources": sources}})
	must(b, err)
	b.Cleanup(coll.Close)
	must(b, coll.Maps["flood_target"].Put(uint32(0), target))
	return coll.Programs["mxshield_flood"]
}

// programRate runs each generator on a core of its own, all at once, and returns the sum of their rates.
func programRate(b *testing.B, generators []*ebpf.Program) (total float64) {
	const packets = 1_000_000 // enough for the runs to overlap, although the kernel starts them one after the other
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
			ret, err := prog.Run(&ebpf.RunOptions{Data: frame{src: "192.0.2.1", port: 25}.bytes(), Repeat: packets})
			if err != nil || ret != 1 {
				b.Errorf("verdict %d, want XDP_DROP: %v", ret, err)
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
