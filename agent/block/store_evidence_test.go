package block

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"
)

// TestGrounds: the grounds of a block come with it, whichever way it takes, and also if a node of 0.2.0 passed it on without them.
func TestGrounds(t *testing.T) {
	tab, _ := newTable(t)
	e := auto("198.51.100.1", Dictionary, time.Hour, t0)
	e.Grounds = "because"
	if r := apply(t, tab, e, t0); r.Entry.Grounds != "because" || r.Entry.Hits != 10 {
		t.Errorf("%+v", r.Entry)
	}
	e.Hits, e.Grounds = 3, "more"
	if r := apply(t, tab, e, t0.Add(time.Second)); r.Entry.Grounds != "more" || r.Entry.Hits != 10 {
		t.Errorf("%+v", r.Entry)
	}
	if d := tab.Drain(); len(d) != 2 || d[0].Grounds != "because" || d[1].Grounds != "more" || d[1].Hits != 10 {
		t.Errorf("%+v", d)
	}
	whole := from(e, "mx2", 1, t0)
	bare := whole
	bare.Grounds = ""
	for _, order := range [][]Entry{{whole, bare}, {bare, whole}, {bare, whole, bare}} {
		tab, _ := newTable(t)
		for _, e := range order {
			merge(t, tab, e, t0)
		}
		if got := tab.About(e.Prefix); len(got) != 1 || got[0].Grounds != "more" || got[0].Hits != 3 {
			t.Errorf("%+v", got)
		}
		if used := len(tab.records.ids); used != 1 {
			t.Errorf("%d accounts are in use", used)
		}
	}
	tab.Expire(t0.Add(2 * time.Hour))
	if a := &tab.records.accounts; len(a.ids) != 0 || len(a.free) != len(a.list) {
		t.Errorf("the grounds of ended blocks are kept: %+v", a)
	}
	for _, wrong := range []Entry{
		{Prefix: e.Prefix, Kind: Allow, Cause: Manual, Grounds: "x"},
		{Prefix: e.Prefix, Kind: Block, Cause: Dictionary, Scope: ScopeMX, Until: t0.Add(time.Hour), Grounds: Grounds(strings.Repeat("x", MaxGrounds+1))},
	} {
		if _, err := tab.Apply(wrong, t0); err == nil {
			t.Errorf("%+v is accepted", wrong)
		}
	}
}

// TestTooManyGrounds: one member that invents new grounds for each block costs memory only up to a limit. Its blocks count all the same.
func TestTooManyGrounds(t *testing.T) {
	if testing.Short() {
		t.Skip("short")
	}
	tab := New(Options{Origin: "mx1"})
	const n = maxAccounts + 1000
	for i := range n {
		e := from(auto("198.51.100.1", Dictionary, time.Hour, t0), "mx2", uint64(i+1), t0)
		e.Prefix, e.Grounds = v4(i), Grounds(fmt.Sprint(i))
		merge(t, tab, e, t0)
		if i%1000 == 0 {
			tab.Drain()
		}
	}
	last := tab.About(v4(n - 1))[0]
	if len(tab.records.list) != maxAccounts || last.Grounds != "" || last.Hits != 10 || tab.About(v4(0))[0].Grounds != "0" {
		t.Errorf("%d accounts, the last entry is %+v", len(tab.records.list), last)
	}
}

// BenchmarkGroundsMemory measures what a table of a million blocks takes if each has one of so many different grounds.
func BenchmarkGroundsMemory(b *testing.B) {
	const n = 1 << 20
	for _, different := range []int{0, 1000, 20_000, maxAccounts} {
		b.Run(fmt.Sprintf("different=%d", different), func(b *testing.B) {
			for b.Loop() {
				var before, after runtime.MemStats
				runtime.GC()
				runtime.ReadMemStats(&before)
				tab := New(Options{Origin: "mx1"})
				for i := range n {
					e := from(auto("198.51.100.1", Dictionary, time.Hour, t0), "mx2", uint64(i+1), t0)
					if e.Prefix = v4(i); different > 0 {
						e.Grounds = Grounds(fmt.Sprintf("%08d", i%different))
					}
					_, _ = tab.Merge(e, t0)
					if i%1000 == 0 {
						tab.Drain()
					}
				}
				tab.Drain()
				runtime.GC()
				runtime.ReadMemStats(&after)
				b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/n, "bytes/entry")
				b.ReportMetric(0, "ns/op")
				runtime.KeepAlive(tab)
			}
		})
	}
}
