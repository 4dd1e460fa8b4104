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

// TestErase: a deleted name is in the file no more, not even in free pages, and all the rest is.
func TestErase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := open1(t, path)
	commit := func(b *Batch) {
		t.Helper()
		if err := s.Commit(b); err != nil {
			t.Fatal(err)
		}
	}
	commit(&Batch{
		Entries: []block.Entry{entry(1)}, Extra: map[string][]byte{"a": []byte("of anna"), "b": []byte("of berta")},
		Audit: []Audit{{Time: t0, Who: "root", Action: "block", Prefix: entry(1).Prefix, Detail: "guesses anna"}},
	})
	commit(&Batch{Extra: map[string][]byte{"a": nil}})
	if b, err := os.ReadFile(path); err != nil || !bytes.Contains(b, []byte("anna")) {
		t.Fatalf("the test shows nothing: %v", err)
	}
	if err := s.Erase(func(d string) string { return strings.ReplaceAll(d, "anna", "x") }); err != nil {
		t.Fatal(err)
	}
	commit(&Batch{Entries: []block.Entry{entry(2)}})
	if b, err := os.ReadFile(path); err != nil || bytes.Contains(b, []byte("anna")) || !bytes.Contains(b, []byte("berta")) {
		t.Errorf("the name is there still, or too much is gone; %v", err)
	}
	if h, err := s.History(netip.Prefix{}, 9); err != nil || len(h) != 1 || h[0].Detail != "guesses x" {
		t.Errorf("%+v, %v", h, err)
	}
	if got := load(t, s); len(got.entries) != 2 {
		t.Errorf("%d entries", len(got.entries))
	}
	s.Close()
	if got := load(t, open1(t, path)); len(got.entries) != 2 {
		t.Errorf("%d entries after a restart", len(got.entries))
	}
}

// TestRenew: what was deleted, and what the audit trail had from before a time, is in the file no more.
func TestRenew(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := open1(t, path)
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
	if err := s.Renew(t0); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(path); err != nil || bytes.Contains(b, []byte("anna")) || !bytes.Contains(b, []byte("berta")) {
		t.Errorf("the name is there still, or too much is gone; %v", err)
	}
	if h, err := s.History(netip.Prefix{}, 9); err != nil || len(h) != 1 || h[0].Action != "off" || s.audits != [2]int{1, 0} {
		t.Errorf("%+v, %v, counted %v", h, err, s.audits)
	}
}
