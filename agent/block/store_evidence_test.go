package block

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"
)

// TestEvidenceSummarySurvivesApplyDrainAndMerge includes the case in which a 0.2.0 node relays the block without its
// summary.
func TestEvidenceSummarySurvivesApplyDrainAndMerge(t *testing.T) {
	tab, _ := newTable(t)
	e := autoBlock("198.51.100.1", Dictionary, time.Hour, t0)
	e.Grounds = "because"
	if r := mustApply(t, tab, e, t0); r.Entry.Grounds != "because" || r.Entry.Hits != 10 {
		t.Errorf("%+v", r.Entry)
	}
	e.Hits = 3
	e.Grounds = "more"
	if r := mustApply(t, tab, e, t0.Add(time.Second)); r.Entry.Grounds != "more" || r.Entry.Hits != 10 {
		t.Errorf("%+v", r.Entry)
	}
	if d := tab.Drain(); len(d) != 2 || d[0].Grounds != "because" || d[1].Grounds != "more" || d[1].Hits != 10 {
		t.Errorf("%+v", d)
	}
	whole := fromPeer(e, "mx2", 1, t0)
	bare := whole
	bare.Grounds = ""
	for _, order := range [][]Entry{{whole, bare}, {bare, whole}, {bare, whole, bare}} {
		tab, _ := newTable(t)
		for _, e := range order {
			mustMerge(t, tab, e, t0)
		}
		if got := tab.CoveringEntries(e.Prefix); len(got) != 1 || got[0].Grounds != "more" || got[0].Hits != 3 {
			t.Errorf("%+v", got)
		}
		if used := len(tab.records.ids); used != 1 {
			t.Errorf("%d evidence values are in use, want 1", used)
		}
	}
	tab.Expire(t0.Add(2 * time.Hour))
	if a := &tab.records.evidencePool; len(a.ids) != 0 || len(a.free) != len(a.list) {
		t.Errorf("the evidence of expired blocks was not released: %+v", a)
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

// TestEvidencePoolSizeIsBounded checks that a peer that invents a new evidence summary for each block uses bounded
// memory, and that its blocks are still stored.
func TestEvidencePoolSizeIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("short")
	}
	tab := New(Options{Origin: "mx1"})
	const n = maxEvidenceValues + 1000
	for i := range n {
		e := fromPeer(autoBlock("198.51.100.1", Dictionary, time.Hour, t0), "mx2", uint64(i+1), t0)
		e.Prefix, e.Grounds = nthIPv4(i), Grounds(fmt.Sprint(i))
		mustMerge(t, tab, e, t0)
		if i%1000 == 0 {
			tab.Drain()
		}
	}
	last := tab.CoveringEntries(nthIPv4(n - 1))[0]
	if len(tab.records.list) != maxEvidenceValues || last.Grounds != "" || last.Hits != 10 || tab.CoveringEntries(nthIPv4(0))[0].Grounds != "0" {
		t.Errorf("%d evidence values, the last entry is %+v", len(tab.records.list), last)
	}
}

// BenchmarkGroundsMemory measures the memory of a table with a million blocks, for various numbers of distinct evidence
// summaries.
func BenchmarkGroundsMemory(b *testing.B) {
	const n = 1 << 20
	for _, different := range []int{0, 1000, 20_000, maxEvidenceValues} {
		b.Run(fmt.Sprintf("different=%d", different), func(b *testing.B) {
			for b.Loop() {
				var before, after runtime.MemStats
				runtime.GC()
				runtime.ReadMemStats(&before)
				tab := New(Options{Origin: "mx1"})
				for i := range n {
					e := fromPeer(autoBlock("198.51.100.1", Dictionary, time.Hour, t0), "mx2", uint64(i+1), t0)
					e.Prefix = nthIPv4(i)
					if different > 0 {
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
