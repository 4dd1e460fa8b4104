package bpf

import (
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"
)

// BenchmarkTable measures write operations, in CPU time of the thread. They include the program loads caused by growth.
// The main metric is ns/entry, the median of several interleaved rounds. For each size, a table is filled, used,
// reopened and emptied:
//
//	insert    SetMany on an empty Shield
//	set       Set on an empty Shield
//	update    Set on existing entries
//	scan      Each
//	filter    rebuilding the Bloom filter
//	rebuild   creating a new generation of the same size
//	restart   Close and Open, which reuses the pins
//	expire    Remove for all entries
//
// bytes/entry covers the table and its Bloom filter. rss-MB is the resident size of the process with a full table,
// including memory left over from earlier benchmarks.
func BenchmarkTable(b *testing.B) {
	requireBPF(b)
	for _, size := range benchSizes() {
		var measured map[string]tableCosts
		for _, name := range []string{"ipv4", "ipv6"} {
			for _, op := range []string{"insert", "set", "update", "scan", "filter", "rebuild", "restart", "expire"} {
				b.Run(fmt.Sprintf("table=%s/size=%s/op=%s", name, size.name, op), func(b *testing.B) {
					if measured == nil {
						measured = measureTables(b, size.n)
					}

					c := measured[name]
					b.ReportMetric(0, "ns/op")
					b.ReportMetric(c.ns[op]/float64(size.n), "ns/entry")
					if op == "insert" && c.bytes > 0 {
						b.ReportMetric(float64(c.bytes)/float64(size.n), "bytes/entry")
						b.ReportMetric(c.rss, "rss-MB")
					}
				})
			}
		}
	}
}

type tableCosts struct {
	ns    map[string]float64 // total nanoseconds per operation
	bytes int
	rss   float64 // resident set size, in MB
}

// measureTables measures all tables of one size, interleaved, and returns their median costs by name.
func measureTables(b *testing.B, size int) map[string]tableCosts {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	rounds := 3
	if size > 1_000_000 {
		rounds = 1
	}

	// The samples are in nanoseconds, by table and operation.
	samples := map[string]map[string][]float64{"ipv4": {}, "ipv6": {}}
	costs := map[string]tableCosts{}
	timed := func(name, op string, f func()) {
		start := threadTime(b)
		f()
		samples[name][op] = append(samples[name][op], float64((threadTime(b) - start).Nanoseconds()))
	}

	for range rounds {
		for _, name := range []string{"ipv4", "ipv6"} {
			timedOp := func(op string, f func()) { timed(name, op, f) }
			costs[name] = measureShield(b, size, name == "ipv6", timedOp)
		}
	}

	for name, ops := range samples {
		c := costs[name]
		c.ns = map[string]float64{}
		for op, times := range ops {
			c.ns[op] = median(times)
		}
		costs[name] = c
	}
	return costs
}

// measureShield times each operation on a Shield with the given number of entries.
func measureShield(b *testing.B, size int, v6 bool, timed func(op string, f func())) (costs tableCosts) {
	prefix := generatedPrefix
	exact := shieldMapExactV4
	bloom := shieldMapBloomV4
	if v6 {
		prefix = generatedPrefixV6
		exact = shieldMapExactV6
		bloom = shieldMapBloomV6
	}

	opts := Options{MaxExact: size, Log: slog.New(slog.DiscardHandler)}
	set := func(s *Shield, until time.Time) func() {
		return func() {
			for i := range size {
				if err := s.Set(prefix(uint32(i)), ScopeAll, until); err != nil {
					b.Fatal(err)
				}
			}
		}
	}

	// Set is timed on a shield of its own, because SetMany needs an empty one too.
	s := openTestShield(b, opts)
	timed("set", set(s, time.Time{}))
	s.Close()
	_, err := Off(s.builder.opts.Pins, withPurge)
	must(b, err)

	s = openTestShield(b, opts)
	timed("insert", func() { blockSources(b, s, size, prefix) })
	for _, name := range []string{exact, bloom} {
		costs.bytes += int(s.tables.gen.maps[name].MaxEntries()) * int(s.tables.gen.maps[name].ValueSize())
	}
	costs.rss = residentMB(b)
	timed("update", set(s, futureTime))

	n := 0
	timed("scan", func() {
		must(b, s.Each(func(Rule) bool {
			n++
			return true
		}))
	})
	if n != size {
		b.Fatalf("%d entries, want %d", n, size)
	}

	family := familyV4
	if v6 {
		family = familyV6
	}
	timed("filter", s.tables.gen.exact[family].rebuildBloom)
	timed("rebuild", func() { must(b, s.growTable(family, 0)) })

	timed("restart", func() {
		s.Close()
		s, err = Open(s.builder.opts)
		must(b, err)
	})
	timed("expire", func() {
		for i := range size {
			if err := s.Remove(prefix(uint32(i))); err != nil {
				b.Fatal(err)
			}
		}
	})

	s.Close()
	_, err = Off(s.builder.opts.Pins, withPurge)
	must(b, err)
	return costs
}

// residentMB returns the resident set size of the process, in MB.
func residentMB(tb testing.TB) float64 {
	text, err := os.ReadFile("/proc/self/status")
	must(tb, err)
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "VmRSS:" {
			kb, err := strconv.Atoi(f[1])
			must(tb, err)
			return float64(kb) / 1e3
		}
	}
	return 0
}
