package store

import (
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// After the node is renamed, a manual change must replace the entry that was created under the old name.
func TestSetNodeRenamesOwnEntries(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	blocked := netip.MustParsePrefix("203.0.113.7/32")
	allowed := netip.MustParsePrefix("203.0.113.8/32")
	other := netip.MustParsePrefix("203.0.113.9/32")

	start := func(name string, renamed int) (*Store, *block.Table) {
		t.Helper()
		s := mustOpen(t, path)
		if n, err := s.SetNode(name); err != nil || n != renamed {
			t.Fatalf("SetNode(%q) = %d, %v, want %d renamed entries", name, n, err, renamed)
		}
		table := block.New(block.Options{Origin: name})
		for _, e := range loadAll(t, s).entries {
			if _, err := table.Load(e); err != nil {
				t.Fatal(err)
			}
		}
		return s, table
	}
	apply := func(s *Store, table *block.Table, e block.Entry, at time.Time) block.Result {
		t.Helper()
		r, err := table.Apply(e, at)
		if err != nil {
			t.Fatal(err)
		}
		commitEntries(t, s, table.Drain()...)
		return r
	}
	wantOrigin := func(table *block.Table, prefix netip.Prefix, want string) {
		t.Helper()
		if got := table.CoveringEntries(prefix); len(got) != 1 || got[0].Origin != want {
			t.Errorf("entries for %s = %+v, want one of node %s", prefix, got, want)
		}
	}

	// Store two entries of this node and one of a peer.
	manual := block.Entry{Prefix: blocked, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
	s, table := start("n1", 0)
	apply(s, table, manual, t0)
	apply(s, table, block.Entry{Prefix: allowed, Kind: block.Allow, Cause: block.Manual}, t0)
	peer := testEntry(0)
	peer.Origin = "peer"
	peer.Prefix = other
	commitEntries(t, s, peer)
	s.Close()

	// Under its new name, the node shortens its own block.
	s, table = start("a-longer-name.example.org", 2)
	manual.Until = t0.Add(time.Hour)
	if r := apply(s, table, manual, t0.Add(time.Second)); !r.Already {
		t.Error("the block created under the old name does not belong to this node")
	}
	if d := table.Decide(blocked, t0.Add(2*time.Hour)); d.Drop {
		t.Errorf("after the shortened block has ended, Decide = %+v, want no drop", d)
	}
	wantOrigin(table, blocked, "a-longer-name.example.org")
	wantOrigin(table, other, "peer")

	// Simulate an agent that was killed during a rename, after which the node is renamed again.
	if err := s.putNodeNames("n0", "a-longer-name.example.org"); err != nil {
		t.Fatal(err)
	}
	half := testEntry(1)
	half.Origin = "n0"
	commitEntries(t, s, half)
	s.Close()
	s, table = start("n3", 4)
	wantOrigin(table, half.Prefix, "n3")
	s.Close()

	// The same name changes nothing, and invalid names are rejected.
	s, _ = start("n3", 0)
	for _, name := range []string{"", "a\x00b"} {
		if _, err := s.SetNode(name); err == nil {
			t.Errorf("SetNode(%q) succeeded, want an error", name)
		}
	}
}

// In a file without a node name, all entries belong to this node.
func TestSetNodeRenamesAllEntriesOfPreClusterFile(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	commitEntries(t, s, testEntry(1), testEntry(2)) // their origin is mx1

	if n, err := s.SetNode("mx9"); n != 2 || err != nil {
		t.Errorf("SetNode = %d, %v, want 2 renamed entries", n, err)
	}
	for _, e := range loadAll(t, s).entries {
		if e.Origin != "mx9" {
			t.Errorf("the entry for %s has the origin %q, want mx9", e.Prefix, e.Origin)
		}
	}
}
