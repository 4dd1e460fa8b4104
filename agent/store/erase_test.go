package store

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// wantErased checks that the file at path contains the name berta, but not the deleted name anna.
func wantErased(t *testing.T, path string) {
	t.Helper()
	file := mustReadFile(t, path)
	if bytes.Contains(file, []byte("anna")) {
		t.Error("the file contains the deleted name anna, want it erased")
	}
	if !bytes.Contains(file, []byte("berta")) {
		t.Error("the file lacks the name berta, want it kept")
	}
}

// After Erase, a deleted name appears nowhere in the file, not even in free pages, and all other data is intact.
func TestEraseLeavesNoDeletedDataInFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	mustCommit(t, s, &Batch{
		Entries: []block.Entry{testEntry(1)},
		Extra:   map[string][]byte{"a": []byte("of anna"), "b": []byte("of berta")},
		Audit:   []Audit{{Time: t0, Who: "root", Action: "block", Prefix: testEntry(1).Prefix, Detail: "guesses anna"}},
	})
	mustCommit(t, s, &Batch{Extra: map[string][]byte{"a": nil}})
	if !bytes.Contains(mustReadFile(t, path), []byte("anna")) {
		t.Fatal("the name is not in the file before Erase")
	}

	anonymize := func(text string) string { return strings.ReplaceAll(text, "anna", "x") }
	if err := s.Erase(t.Context(), anonymize); err != nil {
		t.Fatal(err)
	}
	commitEntries(t, s, testEntry(2))

	wantErased(t, path)
	if got := wholeHistory(t, s); len(got) != 1 || got[0].Detail != "guesses x" {
		t.Errorf(`history after Erase = %+v, want one record with the detail "guesses x"`, got)
	}
	wantEntryCount(t, "after Erase", s, 2)
	s.Close()
	wantEntryCount(t, "after a restart", mustOpen(t, path), 2)
}

// After Purge, neither deleted records nor old audit records appear anywhere in the file.
func TestPurgeRemovesDeletedDataAndOldAuditRecords(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	s.now = func() time.Time { return t0 }
	mustCommit(t, s, &Batch{
		Extra: map[string][]byte{"a": []byte("of anna"), "b": []byte("of berta")},
		Audit: []Audit{
			{Time: t0.Add(-time.Hour), Who: "agent", Action: "block", Detail: "guesses anna"},
			{Time: t0.Add(-time.Hour), Who: "root", Action: "block", Detail: "anna's"},
			{Time: t0, Who: "root", Action: "off"},
		},
	})
	mustCommit(t, s, &Batch{Extra: map[string][]byte{"a": nil}})

	if err := s.Purge(t.Context(), t0); err != nil { // removes the audit records before t0
		t.Fatal(err)
	}

	wantErased(t, path)
	if got := wholeHistory(t, s); len(got) != 1 || got[0].Action != "off" {
		t.Errorf("history after Purge = %+v, want only the record of the action off", got)
	}
	if want := (auditCounts{manualAudit: 1}); s.auditCounts != want {
		t.Errorf("audit record counts after Purge = %v, want %v", s.auditCounts, want)
	}
}
