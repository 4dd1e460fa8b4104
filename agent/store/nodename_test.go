package store

import (
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A testNode is a store together with the block table that was loaded from it.
type testNode struct {
	*Store
	table   *block.Table
	renamed int // number of records that SetNode has renamed
}

// startNode opens the state file under the given node name, as an agent does when it starts.
func startNode(t *testing.T, path, name string) testNode {
	t.Helper()
	s := mustOpen(t, path)
	renamed, err := s.SetNode(name)
	if err != nil {
		t.Fatalf("SetNode(%q): %v", name, err)
	}

	table := block.New(block.Options{Origin: name})
	for _, e := range loadAll(t, s).entries {
		if _, err := table.Load(e); err != nil {
			t.Fatal(err)
		}
	}
	return testNode{Store: s, table: table, renamed: renamed}
}

// applyAndCommit adds an entry of this node to the table and to the file.
func (n testNode) applyAndCommit(t *testing.T, e block.Entry, at time.Time) block.Result {
	t.Helper()
	result, err := n.table.Apply(e, at)
	if err != nil {
		t.Fatal(err)
	}
	commitEntries(t, n.Store, n.table.Drain()...)
	return result
}

func (n testNode) wantRenamed(t *testing.T, want int) {
	t.Helper()
	if n.renamed != want {
		t.Fatalf("SetNode renamed %d records, want %d", n.renamed, want)
	}
}

func (n testNode) wantOrigin(t *testing.T, prefix netip.Prefix, want string) {
	t.Helper()
	if got := n.table.CoveringEntries(prefix); len(got) != 1 || got[0].Origin != want {
		t.Errorf("entries for %s = %+v, want one of node %s", prefix, got, want)
	}
}

// After the node is renamed, a manual change must replace the entry that was created under the old name.
func TestSetNodeRenamesOwnEntries(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	blocked := netip.MustParsePrefix("203.0.113.7/32")
	allowed := netip.MustParsePrefix("203.0.113.8/32")

	// Store two entries of this node and one of a peer.
	node := startNode(t, path, "n1")
	node.wantRenamed(t, 0)
	manual := block.Entry{Prefix: blocked, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
	node.applyAndCommit(t, manual, t0)
	node.applyAndCommit(t, block.Entry{Prefix: allowed, Kind: block.Allow, Cause: block.Manual}, t0)
	ofPeer := testEntry(0)
	ofPeer.Origin = "peer"
	commitEntries(t, node.Store, ofPeer)
	node.Close()

	// Under its new name, the node shortens its own block.
	node = startNode(t, path, "a-longer-name.example.org")
	node.wantRenamed(t, 2)
	manual.Until = t0.Add(time.Hour)
	result := node.applyAndCommit(t, manual, t0.Add(time.Second))
	if !result.Already {
		t.Error("the block created under the old name does not belong to this node")
	}
	if d := node.table.Decide(blocked, t0.Add(2*time.Hour)); d.Drop {
		t.Errorf("after the shortened block has ended, Decide = %+v, want no drop", d)
	}
	node.wantOrigin(t, blocked, "a-longer-name.example.org")
	node.wantOrigin(t, ofPeer.Prefix, "peer")

	// Simulate an agent that was killed during a rename: the file has two names, and entries under both.
	if err := node.putNodeNames("n0", "a-longer-name.example.org"); err != nil {
		t.Fatal(err)
	}
	underOtherName := testEntry(1)
	underOtherName.Origin = "n0"
	commitEntries(t, node.Store, underOtherName)
	node.Close()

	// The next rename covers that entry, the allowlist entry, and both versions of the block.
	node = startNode(t, path, "n3")
	node.wantRenamed(t, 4)
	node.wantOrigin(t, underOtherName.Prefix, "n3")
	node.Close()

	// The same name changes nothing.
	node = startNode(t, path, "n3")
	node.wantRenamed(t, 0)
}

func TestSetNodeRejectsInvalidNames(t *testing.T) {
	node := startNode(t, filepath.Join(t.TempDir(), "state.db"), "mx1")
	for _, name := range []string{"", "a\x00b"} {
		if _, err := node.SetNode(name); err == nil {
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
