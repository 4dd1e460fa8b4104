package store

import (
	"bytes"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// After Erase, a deleted name appears nowhere in the file, not even in free pages, and all other data is intact.
func TestEraseLeavesNoDeletedDataInFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	commit := func(b *Batch) {
		t.Helper()
		if err := s.Commit(b); err != nil {
			t.Fatal(err)
		}
	}
	commit(&Batch{
		Entries: []block.Entry{testEntry(1)},
		Extra:   map[string][]byte{"a": []byte("of anna"), "b": []byte("of berta")},
		Audit:   []Audit{{Time: t0, Who: "root", Action: "block", Prefix: testEntry(1).Prefix, Detail: "guesses anna"}},
	})
	commit(&Batch{Extra: map[string][]byte{"a": nil}})
	if b, err := os.ReadFile(path); err != nil || !bytes.Contains(b, []byte("anna")) {
		t.Fatalf("the name is not in the file before Erase: %v", err)
	}
	if err := s.Erase(t.Context(), func(d string) string { return strings.ReplaceAll(d, "anna", "x") }); err != nil {
		t.Fatal(err)
	}
	commit(&Batch{Entries: []block.Entry{testEntry(2)}})
	if b, err := os.ReadFile(path); err != nil || bytes.Contains(b, []byte("anna")) || !bytes.Contains(b, []byte("berta")) {
		t.Errorf("the deleted name is still in the file, or other data was lost; %v", err)
	}
	if h, err := s.History(netip.Prefix{}, 9); err != nil || len(h) != 1 || h[0].Detail != "guesses x" {
		t.Errorf("%+v, %v", h, err)
	}
	if got := loadAll(t, s); len(got.entries) != 2 {
		t.Errorf("%d entries", len(got.entries))
	}
	s.Close()
	if got := loadAll(t, mustOpen(t, path)); len(got.entries) != 2 {
		t.Errorf("%d entries after a restart", len(got.entries))
	}
}

// After Purge, neither deleted records nor old audit records appear anywhere in the file.
func TestPurgeRemovesDeletedDataAndOldAuditRecords(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	s.now = func() time.Time { return t0 }
	for _, b := range []Batch{
		{
			Extra: map[string][]byte{"a": []byte("of anna"), "b": []byte("of berta")},
			Audit: []Audit{{Time: t0.Add(-time.Hour), Who: "agent", Action: "block", Detail: "guesses anna"}, {Time: t0.Add(-time.Hour), Who: "root", Action: "block", Detail: "anna's"}, {Time: t0, Who: "root", Action: "off"}},
		},
		{Extra: map[string][]byte{"a": nil}},
	} {
		if err := s.Commit(&b); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Purge(t.Context(), t0); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(path); err != nil || bytes.Contains(b, []byte("anna")) || !bytes.Contains(b, []byte("berta")) {
		t.Errorf("the deleted name is still in the file, or other data was lost; %v", err)
	}
	if h, err := s.History(netip.Prefix{}, 9); err != nil || len(h) != 1 || h[0].Action != "off" || s.auditCounts != [2]int{1, 0} {
		t.Errorf("%+v, %v, counted %v", h, err, s.auditCounts)
	}
}
