package store

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

// A Reader returns the same data as the Store that has the file locked.
func TestReaderReadsFileLockedByAgent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	if _, err := s.SetNode("mx1"); err != nil {
		t.Fatal(err)
	}

	// Store enough blocks for many pages, and evidence and an unblock for one of them.
	p := testEntry(7).Prefix
	batch := &Batch{Evidence: map[netip.Prefix][]byte{p: []byte("because")}}
	for i := range 3000 {
		batch.Entries = append(batch.Entries, testEntry(i))
		batch.Audit = append(batch.Audit, Audit{Time: t0, Who: "agent", Action: "block", Prefix: testEntry(i).Prefix})
	}
	batch.Audit = append(batch.Audit, Audit{Time: t0, Who: "root (uid 0)", Action: "unblock", Prefix: p})
	mustCommit(t, s, batch)

	reader, err := OpenReader(path)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()

	var got []block.Entry
	if err := reader.Entries(func(e block.Entry) { got = append(got, e) }); err != nil {
		t.Fatal(err)
	}
	if want := loadAll(t, s).entries; !slices.Equal(got, want) {
		t.Errorf("the Reader's %d entries differ from those of the Store, want the same %d", len(got), len(want))
	}

	if node, err := reader.Node(); node != "mx1" || err != nil {
		t.Errorf("Node() = %q, %v, want mx1", node, err)
	}

	evidence := map[netip.Prefix]string{}
	if err := reader.Evidence(func(p netip.Prefix, v []byte) { evidence[p] = string(v) }); err != nil {
		t.Fatalf("Evidence: %v", err)
	}
	if len(evidence) != 1 || evidence[p] != "because" {
		t.Errorf(`evidence = %v, want only "because" for %s`, evidence, p)
	}

	history, err := reader.History(p, 20)
	if err != nil {
		t.Fatalf("History: %v", err)
	}
	if want := mustHistory(t, s, p, 20); len(history) != 2 || !slices.Equal(history, want) {
		t.Errorf("History(%s) = %v, want the Store's 2 records %v", p, history, want)
	}
}

func TestReaderDetectsTruncationAndConcurrentWrites(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	batch := new(Batch)
	for i := range 3000 {
		batch.Entries = append(batch.Entries, testEntry(i))
	}
	mustCommit(t, s, batch)

	reader, err := OpenReader(path)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()

	// Commit twice while the entries are being read.
	n := 0
	err = reader.Entries(func(block.Entry) {
		n++
		if n <= 2 {
			commitEntries(t, s, testEntry(5000+n))
		}
	})
	if !errors.Is(err, ErrConcurrentWrite) {
		t.Errorf("after two concurrent transactions: %v, want %v", err, ErrConcurrentWrite)
	}

	// Cut the file in half.
	s.Close()
	if err := os.Truncate(path, s.Size()/2); err != nil {
		t.Fatal(err)
	}
	if err := reader.Entries(func(block.Entry) {}); !errors.Is(err, ErrDamaged) {
		t.Errorf("truncated file: %v, want %v", err, ErrDamaged)
	}
}
