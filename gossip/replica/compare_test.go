package replica

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// restartWithout restarts the host after removing the entries from its disk for which lose returns true. The replication
// state still counts them as known.
func (h *simHost) restartWithout(lose func(e block.Entry) bool) {
	h.commit()
	h.crash(false)
	for k, e := range h.disk {
		if lose(e) {
			delete(h.disk, k)
		}
	}
	h.start()
}

func (h *simHost) reportsInSync() bool {
	s := h.node.Stats()
	for _, o := range s.Origins {
		if o.Lag > 0 {
			return false
		}
	}
	return len(s.Unmatched) == 0
}

// A host may have lost blocks or unblocks, of its own or of a peer, while it counts them as known. Release 0.4.0 leaves
// such state files behind.
func TestLostEntriesAreRepaired(t *testing.T) {
	const blocks, unblocks = 3000, 240
	for name, lose := range map[string]func(e block.Entry) bool{
		"one block":    func(e block.Entry) bool { return e.Prefix == testPrefix(blocks-1) },
		"all unblocks": func(e block.Entry) bool { return e.Kind == block.Clear },
		"all blocks":   func(e block.Entry) bool { return e.Kind == block.Block },
	} {
		for victim, role := range []string{"origin", "peer"} {
			t.Run(role+" loses "+name, func(t *testing.T) {
				w := newSimCluster(1, 2)
				w.startAll()
				origin := w.hosts[0]
				origin.addBlocks(t, 0, blocks)
				for i := range unblocks {
					origin.applyEntry(t, block.Entry{Prefix: testPrefix(i), Kind: block.Clear}) // without a grace period
				}
				w.run(time.Minute)
				h := w.hosts[victim]
				other := w.hosts[1-victim]
				h.restartWithout(lose)
				for start := w.now; h.table.Count(w.now).Entries < blocks+unblocks; w.run(50 * time.Millisecond) {
					if w.now.Sub(start) > time.Second && (h.reportsInSync() || other.reportsInSync()) {
						t.Fatalf("a host reports that it is in sync %s after the restart, but entries are missing", w.now.Sub(start))
					}
					if w.now.Sub(start) > 15*time.Second {
						t.Fatalf("after 15 s, the host has %d of %d entries", h.table.Count(w.now).Entries, blocks+unblocks)
					}
					if other.table.Decide(testPrefix(0), w.now).Drop {
						t.Fatal("the repair has undone an unblock")
					}
				}
				w.run(5 * time.Second)
				for _, x := range w.hosts {
					if got := x.table.Count(w.now).Blocks; got != blocks-unblocks || !x.reportsInSync() {
						t.Errorf("%s has %d blocks and in sync = %v, want %d and true", x.name, got, x.reportsInSync(), blocks-unblocks)
					}
				}
			})
		}
	}
}

// On a full disk, a large change fails and a later small one fits. Version 3 has no checksums to hide a wrong state.
func TestOwnEntriesAreFetchedAgainAfterASmallWriteOvertookThem(t *testing.T) {
	w := newSimCluster(1, 2)
	h := w.hosts[0]
	h.wire = 3
	w.startAll()
	h.addBlocks(t, 0, 200)
	w.run(5 * time.Second)
	h.commit()
	h.addBlocks(t, 200, 250)
	h.applyEntry(t, block.Entry{Prefix: testPrefix(0), Kind: block.Clear})
	unsaved := h.table.Drain()
	h.write(simBatch{entries: unsaved[len(unsaved)-1:]})
	h.node.Flush(w.now)
	h.crash(false)
	w.run(time.Second)
	h.start()
	w.runUntilConverged(t, 451, time.Minute)
}

// Entries in flight and entries that expire must not look like a lasting difference, or cause much traffic.
func TestBusyClusterFindsNoLastingDifference(t *testing.T) {
	w := newSimCluster(2, 3)
	w.hosts[1].skew = 5 * time.Second
	repairBytes := 0
	w.onWire = func(_, _ string, msg []byte, _ bool) {
		if msg[1] == kindChecksums || msg[1] == kindBundle {
			repairBytes += len(msg)
		}
	}
	w.startAll()
	seconds := 400
	if testing.Short() {
		seconds = 130 // two periodic comparisons
	}
	for range 20 * seconds {
		h := pick(w.rng, w.hosts)
		h.applyEntry(t, autoBlock(testPrefix(w.rng.IntN(300)).String(), time.Duration(1+w.rng.IntN(300))*time.Second, h.clock()))
		h.scheduleFlush()
		w.run(50 * time.Millisecond)
		for _, u := range h.node.comparer.unmatchedPeers() {
			if age := h.clock().Sub(u.DiffersSince); !u.DiffersSince.IsZero() && age > 30*time.Second {
				t.Fatalf("%s has differed from %s for %s", h.name, u.Name, age)
			}
		}
	}
	if perNode := repairBytes / seconds / len(w.hosts); perNode > 100 {
		t.Errorf("comparisons take %d bytes per second and node, want at most 100", perNode)
	}
}

// Beyond a limit, each node removes expired manual entries at its own time. A repair must not keep restoring them.
func TestPrunedManualEntriesAreNoDifference(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	w := newSimCluster(3, 2)
	w.startAll()
	const permanent = block.MaxManual/2 + 1
	for i := range permanent + 100 {
		e := block.Entry{Prefix: testPrefix(i), Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
		if i >= permanent {
			e.Until = w.now.Add(time.Minute)
		}
		w.hosts[0].applyEntry(t, e)
	}
	w.run(10 * time.Second)
	w.hosts[1].skew = 20 * time.Second
	w.run(45 * time.Second)
	for _, h := range w.hosts {
		h.node.comparer.nextRandom = time.Time{}
	}
	w.run(3 * time.Second)
	for i, h := range w.hosts {
		want := permanent + 100*(1-i)
		if got := h.table.Count(h.clock()).Entries; got != want || !h.reportsInSync() {
			t.Errorf("%s has %d entries and in sync = %v, want %d and true", h.name, got, h.reportsInSync(), want)
		}
	}
}

func TestOldPeersGetNoChecksums(t *testing.T) {
	w := newSimCluster(4, 3)
	w.hosts[0].wire = 3
	w.onWire = func(from, to string, msg []byte, _ bool) {
		if msg[1] >= kindChecksums && strings.Contains(from+to, "mx1") {
			t.Errorf("%s sends a message of kind %d to %s", from, msg[1], to)
		}
	}
	w.startAll()
	w.run(3 * time.Minute)
	for _, h := range w.hosts {
		if !h.reportsInSync() {
			t.Errorf("%s does not report that it is in sync: %+v", h.name, h.node.Stats().Unmatched)
		}
	}
}

// Nodes of different releases must compute the same checksum.
func TestChecksumIsStable(t *testing.T) {
	now := simStart.Add(time.Minute)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	n.Receive("mx1", recordsMessage(sampleEntries()))
	c := checksums{at: now, sums: make([]uint64, 1)}
	if count := n.fillChecksums(&c, now); count != len(sampleEntries()) || c.sums[0] != 0xf22c5678e6d8a351 {
		t.Errorf("%d entries have the checksum %#x, want %d entries and the checksum of release 0.5.0", count, c.sums[0], len(sampleEntries()))
	}
}

// Release 0.5.0 keeps lifts forever, and would send the expired ones in a repair after every comparison.
func TestExpiredLiftOfAPeerIsLeftOutOfComparisons(t *testing.T) {
	w := newSimCluster(5, 2)
	w.startAll()
	origin := w.hosts[0]
	receiver := w.hosts[1]
	origin.applyEntry(t, block.Entry{Prefix: testPrefix(0), Kind: block.Clear, Cause: block.Dictionary, Hits: 1})
	repair := encodeRepair(origin.table.CoveringEntries(testPrefix(0)))[0]
	w.run(time.Minute)
	w.fastForward(block.MaxAutomatic+time.Hour, 10)

	var isPruning bool
	w.onWire = func(from, _ string, msg []byte, _ bool) {
		if from == receiver.name && msg[1] == kindChecksums {
			isPruning = msg[3]&checksumsPruning != 0
		}
	}
	check := func(wantPruning bool) {
		t.Helper()
		w.run(2 * compareInterval)
		if isPruning != wantPruning {
			t.Errorf("checksums have the pruning flag: %v, want %v", isPruning, wantPruning)
		}
		for _, h := range w.hosts {
			if got := h.table.Count(w.now).Entries; got != 0 || !h.reportsInSync() {
				t.Errorf("%s has %d entries and in sync = %v, want 0 and true", h.name, got, h.reportsInSync())
			}
		}
	}

	check(false)
	receiver.node.Receive(origin.name, repair)
	check(true)
}
