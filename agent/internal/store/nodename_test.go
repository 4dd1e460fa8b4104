package store

import (
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
)

// After the node is renamed, a manual change must replace the entry that was created under the old name.
func TestSetNodeRenamesOwnEntries(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	p := netip.MustParsePrefix("203.0.113.7/32")
	q := netip.MustParsePrefix("203.0.113.8/32")
	other := netip.MustParsePrefix("203.0.113.9/32")
	start := func(name string, renamed int) (*Store, *block.Table) {
		t.Helper()
		s := mustOpen(t, path)
		if n, err := s.SetNode(name); err != nil || n != renamed {
			t.Fatalf("as %s: %d renamed, %v; want %d", name, n, err, renamed)
		}
		tab := block.New(block.Options{Origin: name})
		for _, e := range loadAll(t, s).entries {
			if _, err := tab.Load(e); err != nil {
				t.Fatal(err)
			}
		}
		return s, tab
	}
	apply := func(s *Store, tab *block.Table, e block.Entry, at time.Time) block.Result {
		t.Helper()
		r, err := tab.Apply(e, at)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Commit(&Batch{Entries: tab.Drain()}); err != nil {
			t.Fatal(err)
		}
		return r
	}
	manual := block.Entry{Prefix: p, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
	s, tab := start("n1", 0)
	apply(s, tab, manual, t0)
	apply(s, tab, block.Entry{Prefix: q, Kind: block.Allow, Cause: block.Manual}, t0)
	peer := testEntry(0)
	peer.Origin = "peer"
	peer.Prefix = other
	if err := s.Commit(&Batch{Entries: []block.Entry{peer}}); err != nil {
		t.Fatal(err)
	}
	s.Close()

	s, tab = start("a-longer-name.example.org", 2)
	manual.Until = t0.Add(time.Hour)
	if r := apply(s, tab, manual, t0.Add(time.Second)); !r.Already {
		t.Error("the block created under the old name does not belong to this node")
	}
	if d := tab.Decide(p, t0.Add(2*time.Hour)); d.Drop {
		t.Errorf("the block under the old name is still in effect: %+v", d)
	}
	if list := tab.CoveringEntries(p); len(list) != 1 || list[0].Origin != "a-longer-name.example.org" {
		t.Errorf("%+v", list)
	}
	if list := tab.CoveringEntries(other); len(list) != 1 || list[0].Origin != "peer" {
		t.Errorf("the entry of another node became %+v", list)
	}
	// Simulate an agent that was killed during a rename, after which the node is renamed again.
	if err := s.update(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketMeta).Put(nodeNameKey, []byte("n0\x00a-longer-name.example.org"))
	}); err != nil {
		t.Fatal(err)
	}
	half := testEntry(1)
	half.Origin = "n0"
	if err := s.Commit(&Batch{Entries: []block.Entry{half}}); err != nil {
		t.Fatal(err)
	}
	s.Close()
	s, tab = start("n3", 4)
	if list := tab.CoveringEntries(half.Prefix); len(list) != 1 || list[0].Origin != "n3" {
		t.Errorf("%+v", list)
	}
	s.Close()
	s, _ = start("n3", 0)
	for _, name := range []string{"", "a\x00b"} {
		if _, err := s.SetNode(name); err == nil {
			t.Errorf("invalid name %q was accepted", name)
		}
	}
}

// In a file without a node name, all entries belong to this node.
func TestSetNodeRenamesAllEntriesOfPreClusterFile(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(1), testEntry(2)}}); err != nil { // their origin is mx1
		t.Fatal(err)
	}
	if n, err := s.SetNode("mx9"); n != 2 || err != nil {
		t.Errorf("%d renamed, %v", n, err)
	}
	for _, e := range loadAll(t, s).entries {
		if e.Origin != "mx9" {
			t.Errorf("%+v", e)
		}
	}
}
