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
	wantEvidence := func(what string, e Entry, grounds Grounds, hits uint32) {
		t.Helper()
		if e.Grounds != grounds || e.Hits != hits {
			t.Errorf("%s has summary %q and %d hits, want %q and %d", what, e.Grounds, e.Hits, grounds, hits)
		}
	}

	// A renewed block has the new summary and the higher hit count.
	tab, _ := newTable(t)
	e := autoBlock("198.51.100.1", Dictionary, time.Hour, t0)
	e.Grounds = "because"
	first := mustApply(t, tab, e, t0).Entry
	wantEvidence("the first block", first, "because", 10)

	e.Hits = 3
	e.Grounds = "more"
	renewed := mustApply(t, tab, e, t0.Add(time.Second)).Entry
	wantEvidence("the renewed block", renewed, "more", 10)
	wantEqual(t, "entries to persist", tab.Drain(), []Entry{first, renewed})

	// Expiry releases the evidence.
	tab.Expire(t0.Add(2 * time.Hour))
	pool := &tab.records.evidencePool
	wantEqual(t, "evidence values in use after the expiry", len(pool.ids), 0)
	wantEqual(t, "free evidence IDs after the expiry", len(pool.free), len(pool.list))

	// The copy with a summary wins in any order.
	whole := fromPeer(e, "mx2", 1, t0)
	bare := whole
	bare.Grounds = ""
	for _, order := range [][]Entry{{whole, bare}, {bare, whole}, {bare, whole, bare}} {
		receiver, _ := newTable(t)
		for _, version := range order {
			mustMerge(t, receiver, version, t0)
		}
		wantEqual(t, "merged entries", receiver.CoveringEntries(e.Prefix), []Entry{whole})
		wantEqual(t, "evidence values in use", len(receiver.records.ids), 1)
	}

	// Only an automatic block can have a summary, and only a short one.
	allow := manualAllow("198.51.100.1", forever)
	allow.Grounds = "x"
	_, err := tab.Apply(allow, t0)
	wantError(t, "Apply of an allow with a summary", err, errMalformedEntry)

	e.Grounds = Grounds(strings.Repeat("x", MaxGrounds+1))
	_, err = tab.Apply(e, t0)
	wantError(t, "Apply of a block with a long summary", err, errMalformedEntry)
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
		e.Prefix = nthIPv4(i)
		e.Grounds = Grounds(fmt.Sprint(i))
		mustMerge(t, tab, e, t0)
		if i%1000 == 0 {
			tab.Drain()
		}
	}

	first := tab.CoveringEntries(nthIPv4(0))[0]
	last := tab.CoveringEntries(nthIPv4(n - 1))[0]
	wantEqual(t, "size of the evidence pool", len(tab.records.list), maxEvidenceValues)
	wantEqual(t, "summary of the first block", first.Grounds, "0")
	wantEqual(t, "summary of the last block", last.Grounds, "")
	wantEqual(t, "hits of the last block", last.Hits, 10)
}

// BenchmarkGroundsMemory measures the memory of a table with a million blocks, for various numbers of distinct evidence
// summaries.
func BenchmarkGroundsMemory(b *testing.B) {
	const n = 1 << 20
	for _, different := range []int{0, 1000, 20_000, maxEvidenceValues} {
		b.Run(fmt.Sprintf("different=%d", different), func(b *testing.B) {
			for b.Loop() {
				before := liveHeap()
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

				b.ReportMetric(float64(liveHeap()-before)/n, "bytes/entry")
				b.ReportMetric(0, "ns/op")
				runtime.KeepAlive(tab)
			}
		})
	}
}
