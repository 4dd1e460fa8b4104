package store

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

// An operator's block and an automatic block of one prefix are separate entries, whichever is newer.
func TestCompactKeepsManualBlockBesideAutomaticOne(t *testing.T) {
	for _, causes := range [][]block.Cause{{block.Manual, block.Dictionary}, {block.Dictionary, block.Manual}} {
		s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
		for i, cause := range causes {
			e := testEntry(i)
			e.Prefix = testEntry(0).Prefix
			e.Cause = cause
			commitEntries(t, s, e)
		}

		inTable := func(*block.Entry) bool { return true }
		if _, err := s.Compact(t.Context(), len(causes), inTable, nil); err != nil {
			t.Fatal(err)
		}

		var got []block.Cause
		for _, e := range loadAll(t, s).entries {
			got = append(got, e.Cause)
		}
		if !slices.Equal(got, causes) {
			t.Errorf("causes of the blocks after compaction = %v, want %v", got, causes)
		}
	}
}
