package bpf

import (
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"

	"github.com/mxshield/mxshield/bpf/internal/bench"
)

// BenchmarkHold measures the production verdict for a SYN from an unblocked source, with a million blocks, with and
// without the first-SYN delay:
//
//	source=known   one of 40,000 sources that the agent has marked as seen
//	source=new     a new source after the budget is exhausted, as in a flood; the SYN passes
//	source=held    a new source whose SYN is held, reported and recorded
//
// ns/pkt excludes the cost of the source generator. Compare hold=on with hold=off. The measurements are interleaved.
// The ring buffer is not read during a measurement, which avoids a wakeup for each event.
func BenchmarkHold(b *testing.B) {
	requireBPF(b)
	var measured map[holdCell]float64
	for _, c := range holdCells {
		b.Run(fmt.Sprintf("hold=%s/source=%s", c.hold, c.source), func(b *testing.B) {
			if measured == nil {
				measured = measureHold(b)
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(measured[c]-measured[c.generator()], "ns/pkt")
		})
	}
}

// A holdCell is one measurement of BenchmarkHold. With the hold "none", only the source generator runs.
type holdCell struct{ hold, source string }

var holdCells = []holdCell{
	{"off", "known"}, {"on", "known"},
	{"off", "new"}, {"on", "new"},
	{"off", "held"}, {"on", "held"},
}

// generator returns the baseline cell that measures only the cost of generating c's sources.
func (c holdCell) generator() holdCell {
	if c.source == "known" {
		return holdCell{"none", "known"}
	}
	return holdCell{"none", "new"}
}

// measureHold measures all cells, interleaved, and returns the median nanoseconds per packet.
func measureHold(b *testing.B) map[holdCell]float64 {
	const (
		blocked         = 1_000_000
		rounds, packets = 31, 30_000
	)

	cells := append([]holdCell{{"none", "known"}, {"none", "new"}}, holdCells...)
	progs := map[holdCell]*ebpf.Program{}
	shields := map[holdCell]*Shield{}
	var ring *ringbuf.Reader
	// Give each cell a shield and a program of its own.
	for _, c := range cells {
		opts := Options{
			MaxExact:   blocked,
			Log:        slog.New(slog.DiscardHandler),
			Hold:       c.hold == "on",
			HoldBudget: maxSYNRate,
		}
		if c.source == "new" {
			opts.HoldBudget = 1 // is exhausted at once
		}

		s := openTestShield(b, opts)
		shields[c] = s
		// Block a range of sources that is disjoint from the known ones.
		blockSources(b, s, blocked, func(i uint32) netip.Prefix { return generatedPrefix(i + 1<<31) })

		spec, err := bench.LoadBench()
		must(b, err)
		must(b, setAdmissionConstants(spec, s.builder.opts, s.jiffies.hz))
		replace := maps.Clone(s.tables.gen.maps)

		if c == (holdCell{"on", "held"}) { // enlarge the ring buffer to hold a whole round
			spec.Maps[shieldMapFirsts].MaxEntries = 1 << 21
			m, err := ebpf.NewMap(spec.Maps[shieldMapFirsts])
			must(b, err)
			b.Cleanup(func() { m.Close() })
			replace[shieldMapFirsts] = m
			ring, err = ringbuf.NewReader(m)
			must(b, err)
			b.Cleanup(func() { ring.Close() })
		}

		if c == (holdCell{"on", "known"}) {
			var known []netip.Addr
			for i := range uint32(KnownSources) {
				known = append(known, generatedPrefix(i).Addr())
			}
			must(b, s.MarkSeen(known))
		}

		progs[c] = loadBenchProgram(b, spec, "mxshield_bench", s, replace, map[string]uint32{
			"bench_what": 2 * oneIf(c.hold != "none"), // BENCH_TABLE or BENCH_DROP
			"bench_miss": oneIf(c.source != "known"),
			"bench_size": KnownSources,
		})
	}

	// drain discards the events in the ring buffer.
	drain := func() {
		var rec ringbuf.Record
		for ring.AvailableBytes() > 0 {
			ring.SetDeadline(time.Now().Add(time.Second))
			if err := ring.ReadInto(&rec); err != nil {
				b.Fatal(err)
			}
		}
	}

	// run sends n packets, and returns the nanoseconds per packet.
	run := func(c holdCell, n int) float64 {
		if c.hold == "on" {
			drain()
			must(b, shields[c].HoldAlive(time.Now().Add(10*time.Second), time.Time{}))
		}

		before := mustCounters(b, shields[c])
		data := synPacket("192.0.2.1")
		start := threadTime(b)
		_, err := progs[c].Run(&ebpf.RunOptions{Data: data, Repeat: uint32(n)})
		took := threadTime(b) - start
		must(b, err)
		after := mustCounters(b, shields[c])

		// Check that the cell measures the intended path. A few packets per thousand differ: those within the initial
		// budget, and sources that are blocked or generated twice.
		if c.hold != "none" {
			want := PassNotBlocked
			if c == (holdCell{"on", "held"}) {
				want = DropHeld
			}
			if got := after[want] - before[want]; float64(got) < 0.98*float64(n) {
				b.Fatalf("%v: %d of %d packets are counted as %s, want at least 98%%", c, got, n, want)
			}
		}
		return float64(took.Nanoseconds()) / float64(n)
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	samples := map[holdCell][]float64{}
	for range rounds {
		for _, c := range cells {
			run(c, packets/3) // warms the cache
			samples[c] = append(samples[c], run(c, packets))
		}
	}

	medians := map[holdCell]float64{}
	for c, all := range samples {
		medians[c] = median(all)
	}
	return medians
}
