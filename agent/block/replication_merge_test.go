package block

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A restarted node sends its entries again. Its old unblocks must not reset scores a second time.
func TestRenumberedOrderIsStoredButNotNew(t *testing.T) {
	p := mustPrefix("198.51.100.1")
	for _, e := range []Entry{
		{Kind: Clear, Prefix: p},
		{Kind: Block, Prefix: p, Cause: Manual, Scope: ScopeAll},
		{Kind: OriginClear, Target: "mx3"},
	} {
		table, _ := newTable(t)
		e.Origin, e.Seq, e.Stamp, e.Since, e.Until = "mx2", 1, StampAt(t0), t0, t0.Add(time.Hour)

		for i, want := range []bool{true, false} {
			e.Epoch = uint64(5 + i)
			if isNew, err := table.Merge(e, t0); err != nil || isNew != want {
				t.Errorf("Merge(%v in epoch %d) = %t, %v; want %t", e.Kind, e.Epoch, isNew, err, want)
			}
		}
		if !slices.ContainsFunc(table.Logs(), func(l LogInfo) bool { return l.Epoch == e.Epoch && l.Top == 1 }) {
			t.Errorf("%v: the logs are %+v, want the entry in epoch %d", e.Kind, table.Logs(), e.Epoch)
		}
	}
}

// TestMergeAllMatchesRepeatedMerge compares the results, the Sink, the counts and the persisted entries.
func TestMergeAllMatchesRepeatedMerge(t *testing.T) {
	r := rand.New(rand.NewPCG(17, 7))
	prefixes := []string{"198.51.100.1", "198.51.100.2", "198.51.100.0/24", "203.0.113.9", "2001:db8:1::/64", "2001:db8:1:1::/64", "2001:db8::/32"}
	draw := func(seq int) Entry {
		now := t0.Add(time.Duration(r.IntN(100)) * time.Second)
		e := Entry{
			Origin: []string{"mx2", "mx3"}[r.IntN(2)],
			Epoch:  5,
			Seq:    uint64(seq),
			Stamp:  StampAt(now),
			Since:  now.Truncate(time.Second),
			Until:  now.Truncate(time.Second).Add(time.Hour),
		}
		if r.IntN(20) == 0 {
			e.Kind = OriginClear
			e.Target = "mx3"
			return e
		}
		e.Prefix, e.Kind = mustPrefix(prefixes[r.IntN(len(prefixes))]), []Kind{Block, Block, Block, Allow, Clear, Disallow}[r.IntN(6)]
		if e.Kind == Block {
			e.Cause = []Cause{Dictionary, Manual}[r.IntN(2)]
			e.Scope = ScopeMX
		}
		return e
	}
	type result struct {
		isNew bool
		err   string
	}
	for round := range 200 {
		list := make([]Entry, 3*mergeBatchSize/2)
		for i := range list {
			list[i] = draw(i + 1)
		}
		one, oneSink := newTable(t)
		all, allSink := newTable(t)
		now := t0.Add(time.Minute)
		var want, got []result
		for _, e := range list {
			isNew, err := one.Merge(e, now)
			want = append(want, result{isNew, fmt.Sprint(err)})
		}
		all.MergeAll(list, now, func(i int, isNew bool, err error) {
			if i != len(got) {
				t.Fatalf("entry %d comes after %d", i, len(got))
			}
			got = append(got, result{isNew, fmt.Sprint(err)})
		})
		if !slices.Equal(got, want) {
			t.Fatalf("round %d: the results differ", round)
		}
		if !maps.Equal(allSink.set, oneSink.set) {
			t.Fatalf("round %d: the Sink has %v, want %v", round, allSink.set, oneSink.set)
		}
		if a, b := all.Drain(), one.Drain(); len(a) == 0 || !slices.Equal(a, b) {
			t.Fatalf("round %d: the state file gets %v, want %v", round, a, b)
		}
		a, b := all.Count(now), one.Count(now)
		if fmt.Sprint(a) != fmt.Sprint(b) {
			t.Fatalf("round %d: %+v, want %+v", round, a, b)
		}
		for _, name := range []string{"mx2", "mx3"} {
			opened, _ := all.UnblockedBy(name)
			if want, _ := one.UnblockedBy(name); opened != want {
				t.Fatalf("round %d: %s lifted %d blocks, want %d", round, name, opened, want)
			}
		}
	}
}

// threadTime returns the CPU time used by the current thread.
func threadTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t)
	return time.Duration(t.Nano())
}

// BenchmarkLocked merges a burst of 100,000 blocks and measures, in CPU time, how long the table lock is held at a
// stretch. That is how long an operator's command may have to wait.
func BenchmarkLocked(b *testing.B) {
	const burst = 100_000
	for _, have := range []int{0, 750_000, 1_000_000} {
		b.Run(fmt.Sprintf("have=%d", have), func(b *testing.B) {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			list := make([]Entry, burst)
			for i := range list {
				list[i] = autoBlock("198.51.100.7", Dictionary, time.Hour, t0)
				list[i].Origin, list[i].Epoch, list[i].Seq, list[i].Prefix = "mx2", 5, uint64(i+1), nthIPv4(have+i)
				list[i].Stamp = StampAt(t0.Add(time.Duration(i) * time.Millisecond / 2))
			}
			var longest, all []time.Duration
			merge := func(t *Table, list []Entry) { t.MergeAll(list, t0.Add(time.Minute), func(int, bool, error) {}) }
			for b.Loop() {
				b.StopTimer()
				tab := newFilledTable(b, new(discardSink), have)
				runtime.GC()
				var each []time.Duration
				b.StartTimer()
				for part := range slices.Chunk(list, mergeBatchSize) {
					began := threadTime()
					merge(tab, part)
					each = append(each, threadTime()-began)
				}
				slices.Sort(each)
				longest = append(longest, each[len(each)-1])
				all = append(all, each[len(each)*999/1000])
			}
			slices.Sort(longest)
			slices.Sort(all)
			b.ReportMetric(float64(longest[len(longest)/2].Microseconds()), "longest-µs")
			b.ReportMetric(float64(all[len(all)/2].Microseconds()), "p99.9-µs")
			b.ReportMetric(0, "ns/op")
		})
	}
}
