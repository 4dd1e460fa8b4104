package block

import (
	"testing"
	"time"
)

// If nothing drains the journal, as while the disk hangs, it stays bounded and no entry is lost.
func TestJournalIsBounded(t *testing.T) {
	tab := New(Options{Origin: "mx1"})
	manual := mustApply(t, tab, manualBlock("192.0.2.1", forever), t0).Entry

	// Renew one block more often than the journal can record. It then falls back to the current entries.
	e := autoBlock("192.0.2.2", Dictionary, time.Hour, t0)
	var latest Entry
	for range maxJournalExcess + 10 {
		e.Hits++
		latest = mustApply(t, tab, e, t0).Entry
	}
	wantEqual(t, "hits of the latest block", latest.Hits, e.Hits)
	wantEqual(t, "entries to persist after the overflow", tab.Drain(), []Entry{manual, latest})

	// The journal is used again afterwards.
	latest = mustApply(t, tab, e, t0).Entry
	wantEqual(t, "entries to persist after the next change", tab.Drain(), []Entry{latest})
}
