package store

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
)

// manualEntry is like testEntry, for an operator's entry.
func manualEntry(i int, kind block.Kind, author string) block.Entry {
	e := testEntry(i)
	e.Kind = kind
	e.Cause = block.Manual
	e.By = author
	return e
}

// wantAuthors checks the authors of all entries, as Load and a Reader return them.
func wantAuthors(t *testing.T, when string, s *Store, want ...string) {
	t.Helper()
	var loaded, read []string
	for _, e := range loadAll(t, s).entries {
		loaded = append(loaded, e.By)
	}
	if diff := cmp.Diff(want, loaded); diff != "" {
		t.Errorf("loaded authors %s (-want +got):\n%s", when, diff)
	}

	reader, err := OpenReader(s.path)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	if err := reader.Entries(func(e block.Entry) { read = append(read, e.By) }); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, read); diff != "" {
		t.Errorf("authors from a Reader %s (-want +got):\n%s", when, diff)
	}
}

func TestAuthorStaysWithItsEntry(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	replacement := manualEntry(1, block.Block, "carl")
	replacement.Stamp++
	commitEntries(t, s, manualEntry(1, block.Block, "anna"), testEntry(2), manualEntry(3, block.Allow, "berta"))
	commitEntries(t, s, replacement)
	wantAuthors(t, "after the commits", s, "anna", "", "berta", "carl")

	if _, err := s.Compact(t.Context(), 3, keepAllEntries, keepAllEvidence); err != nil {
		t.Fatal(err)
	}
	wantAuthors(t, "after Compact", s, "", "berta", "carl")

	if _, err := s.SetNode("mx7"); err != nil {
		t.Fatal(err)
	}
	wantAuthors(t, "after SetNode", s, "", "berta", "carl")

	if err := s.Purge(t.Context(), t0); err != nil {
		t.Fatal(err)
	}
	commitEntries(t, s, manualEntry(4, block.Clear, "dora"))
	wantAuthors(t, "after Purge", s, "", "berta", "carl", "dora")
}

func TestEraseEditsReasonsAndAuthors(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	withReason := manualEntry(2, block.Block, "berta")
	withReason.Reason = "phone of anna"
	commitEntries(t, s, manualEntry(1, block.Allow, "anna"), withReason)

	anonymize := func(text string) string { return strings.ReplaceAll(text, "anna", "x") }
	if err := s.Erase(t.Context(), anonymize); err != nil {
		t.Fatal(err)
	}

	wantErased(t, path)
	wantAuthors(t, "after Erase", s, "x", "berta")
	if got, want := loadAll(t, s).entries[1].Reason, "phone of x"; got != want {
		t.Errorf("reason after Erase = %q, want %q", got, want)
	}
}

func TestAuthorsMoveFromUsageRecordsToOwnAllowlistEntries(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	fromPeer := manualEntry(1, block.Allow, "")
	fromPeer.Origin = "mx2"
	mustCommit(t, s, &Batch{
		Entries: []block.Entry{
			manualEntry(1, block.Allow, ""),
			fromPeer,
			manualEntry(1, block.Block, ""),
			manualEntry(2, block.Allow, "berta"),
			manualEntry(3, block.Allow, ""),
		},
		Extra: map[string][]byte{
			"allow/198.18.0.1/32":   []byte(`{"by":"anna (uid 1000)","used":3}`),
			"allow/198.18.0.2/32":   []byte(`{"by":"carl"}`),
			"allow/198.18.0.3/32":   []byte(`{"used":1}`),
			"allow/spf:example.org": []byte(`{"by":"dora"}`),
		},
	})
	wantUsage := map[string]string{
		"allow/198.18.0.1/32":   `{"used":3}`,
		"allow/198.18.0.2/32":   `{}`,
		"allow/198.18.0.3/32":   `{"used":1}`,
		"allow/spf:example.org": `{"by":"dora"}`,
	}

	for _, when := range []string{"after the first start", "after the second start"} {
		if err := s.migrateAuthors("mx1"); err != nil {
			t.Fatal(err)
		}
		wantAuthors(t, when, s, "anna (uid 1000)", "", "", "berta", "")
		if diff := cmp.Diff(wantUsage, loadAll(t, s).extra); diff != "" {
			t.Errorf("usage records %s (-want +got):\n%s", when, diff)
		}
	}
}
