package block

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// blockWithSummary returns an automatic block with an evidence summary, which records why the client was blocked.
func blockWithSummary(summary Grounds) Entry {
	e := autoBlock("198.51.100.1", Dictionary, time.Hour, t0)
	e.Grounds = summary
	return e
}

func TestEvidenceSummarySurvivesApplyDrainAndMerge(t *testing.T) {
	tab, _ := newTable(t)
	e := blockWithSummary("because")
	e.Hits = 10
	first := mustApply(t, tab, e, t0).Entry
	wantEqual(t, "summary of the first block", first.Grounds, "because")
	wantEqual(t, "hits of the first block", first.Hits, 10)

	// A renewed block has the new summary and the higher hit count.
	e = blockWithSummary("more")
	e.Hits = 3
	renewed := mustApply(t, tab, e, t0.Add(time.Second)).Entry
	wantEqual(t, "summary of the renewed block", renewed.Grounds, "more")
	wantEqual(t, "hits of the renewed block", renewed.Hits, 10)
	wantEqual(t, "entries to persist", tab.Drain(), []Entry{first, renewed})

	// Expiry releases the evidence.
	tab.Expire(t0.Add(2 * time.Hour))
	pool := &tab.records.evidencePool
	wantEqual(t, "evidence values in use after the expiry", len(pool.ids), 0)
	wantEqual(t, "free evidence IDs after the expiry", len(pool.free), len(pool.list))
}

// A peer may relay a block without its summary, so both copies may arrive.
func TestCopyWithSummaryWinsInAnyOrder(t *testing.T) {
	mx2 := fakePeer{name: "mx2"}
	whole := mx2.create(blockWithSummary("because"), t0)
	bare := whole
	bare.Grounds = ""

	for _, order := range [][]Entry{{whole, bare}, {bare, whole}, {bare, whole, bare}} {
		receiver, _ := newTable(t)
		for _, version := range order {
			mustMerge(t, receiver, version, t0)
		}
		wantEqual(t, "merged entries", receiver.CoveringEntries(whole.Prefix), []Entry{whole})
		wantEqual(t, "evidence values in use", len(receiver.records.evidencePool.ids), 1)
	}
}

// Only an automatic block can have a summary, and only a short one.
func TestInvalidSummariesAreRejected(t *testing.T) {
	tab, _ := newTable(t)

	allow := manualAllow("198.51.100.1", forever)
	allow.Grounds = "x"
	_, err := tab.Apply(allow, t0)
	wantError(t, "Apply of an allow with a summary", err, errMalformedEntry)

	tooLong := Grounds(strings.Repeat("x", MaxGrounds+1))
	_, err = tab.Apply(blockWithSummary(tooLong), t0)
	wantError(t, "Apply of a block with a long summary", err, errMalformedEntry)
}

// TestEvidencePoolSizeIsBounded checks that a peer that invents a new evidence summary for each block uses bounded
// memory, and that its blocks are still stored.
func TestEvidencePoolSizeIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	tab := New(Options{Origin: "mx1"})
	mx2 := fakePeer{name: "mx2"}
	const n = maxEvidenceValues + 1000
	for i := range n {
		e := mx2.create(blockOfNthIPv4(i, time.Hour, t0), t0)
		e.Grounds = Grounds(fmt.Sprint(i))
		mustMerge(t, tab, e, t0)
		if i%1000 == 0 {
			tab.Drain() // as the agent does when it saves the changes
		}
	}

	first := tab.CoveringEntries(nthIPv4(0))[0]
	last := tab.CoveringEntries(nthIPv4(n - 1))[0]
	wantEqual(t, "size of the evidence pool", len(tab.records.list), maxEvidenceValues)
	wantEqual(t, "summary of the first block", first.Grounds, "0")
	wantEqual(t, "summary of the last block", last.Grounds, "")
	wantEqual(t, "hits of the last block", last.Hits, autoBlockHits)
}
