package journal

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// A malformed record is passed on without a cursor, and the records after it are still read. Lines that are no JSON
// objects, and an incomplete last line, are skipped.
func TestScanEntriesContinuesAfterMalformedLines(t *testing.T) {
	in := "-- Boot 1 --\n" + // skipped
		logtest.JournalJSON() + // valid, with SampleCursor
		"{broken\n" + // malformed
		"{" + strings.Repeat("x", 10<<20) + "\n" + // far longer than the buffer
		logtest.JournalJSON("__CURSOR", "a b") + // invalid cursor
		logtest.JournalJSON("__CURSOR", "s=2") + // valid
		`{"cut` // skipped

	var got []string
	scanRecords(strings.NewReader(in), func(r record.Record) bool {
		got = append(got, r.Cursor)
		return true
	})

	if want := []string{logtest.SampleCursor, "", "", "", "s=2"}; !slices.Equal(got, want) {
		t.Errorf("got records with the cursors %q, want %q", got, want)
	}
}
