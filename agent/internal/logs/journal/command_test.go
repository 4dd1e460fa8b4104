package journal

import (
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

func TestScanEntriesContinuesAfterMalformedLines(t *testing.T) {
	in := "-- Boot 1 --\n" +
		logtest.JournalJSON() +
		"{broken\n" +
		"{" + strings.Repeat("x", 10<<20) + "\n" +
		logtest.JournalJSON("__CURSOR", "a b") +
		logtest.JournalJSON("__CURSOR", "s=2") +
		`{"cut`

	var got []string
	scanEntries(strings.NewReader(in), func(r record.Record) bool {
		got = append(got, r.Cursor)
		return true
	})

	if want := []string{logtest.SampleCursor, "", "", "", "s=2"}; !slices.Equal(got, want) {
		t.Errorf("got records with the cursors %q, want %q", got, want)
	}
}
