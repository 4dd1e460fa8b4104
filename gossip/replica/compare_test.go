package replica

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// restartWithout restarts the host after removing the entries from its disk for which lose returns true. The
// replication state still counts them as known.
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

func (h *simHost) wantInSync(t *testing.T) {
	t.Helper()
	if !h.reportsInSync() {
		s := h.node.Stats()
		t.Errorf("%s reports the origins %+v and unmatched peers %+v, want it in sync", h.name, s.Origins, s.Unmatched)
	}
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
				sim := newSimCluster(1, 2)
				sim.startAll()
				origin := sim.hosts[0]
				origin.addBlocks(t, 0, blocks)
				for i := range unblocks {
					// These unblocks have no grace period.
					origin.applyEntry(t, block.Entry{Prefix: testPrefix(i), Kind: block.Clear})
				}
				sim.run(time.Minute)

				h, other := sim.hosts[victim], sim.hosts[1-victim]
				h.restartWithout(lose)
				restartedAt := sim.now
				for h.table.Count(sim.now).Entries < blocks+unblocks {
					elapsed := sim.now.Sub(restartedAt)
					if elapsed > time.Second && (h.reportsInSync() || other.reportsInSync()) {
						t.Fatalf("a host reports being in sync %s after the restart, but entries are missing", elapsed)
					}
					if elapsed > 15*time.Second {
						got := h.table.Count(sim.now).Entries
						t.Fatalf("after 15 s, the host has %d entries, want %d", got, blocks+unblocks)
					}
					if other.table.Decide(testPrefix(0), sim.now).Drop {
						t.Fatal("the repair has undone an unblock")
					}
					sim.run(50 * time.Millisecond)
				}

				sim.run(5 * time.Second)
				for _, host := range sim.hosts {
					if got := host.table.Count(sim.now).Blocks; got != blocks-unblocks {
						t.Errorf("%s has %d blocks, want %d", host.name, got, blocks-unblocks)
					}
					host.wantInSync(t)
				}
			})
		}
	}
}

// On a full disk, a large change fails and a later small one fits. Version 3 has no checksums to hide a wrong state.
func TestOwnEntriesAreFetchedAgainAfterASmallWriteOvertookThem(t *testing.T) {
	sim := newSimCluster(1, 2)
	h := sim.hosts[0]
	h.wire = 3
	sim.startAll()
	h.addBlocks(t, 0, 200)
	sim.run(5 * time.Second)
	h.commit()

	// Only the last of these entries reaches the disk.
	h.addBlocks(t, 200, 250)
	h.applyEntry(t, block.Entry{Prefix: testPrefix(0), Kind: block.Clear})
	unsaved := h.table.Drain()
	h.write(simBatch{entries: unsaved[len(unsaved)-1:]})
	h.node.Flush(sim.now)

	h.crash(false)
	sim.run(time.Second)
	h.start()
	sim.runUntilConverged(t, 451, time.Minute)
}

// Entries in flight and entries that expire must not look like a lasting difference, or cause much traffic.
func TestBusyClusterFindsNoLastingDifference(t *testing.T) {
	sim := newSimCluster(2, 3)
	sim.hosts[1].skew = 5 * time.Second
	repairBytes := 0
	sim.onWire = func(_, _ string, msg []byte, _ bool) {
		if msg[1] == kindChecksums || msg[1] == kindBundle {
			repairBytes += len(msg)
		}
	}
	sim.startAll()

	seconds := 400
	if testing.Short() {
		seconds = 130 // two periodic comparisons
	}
	for range 20 * seconds {
		h := pick(sim.rng, sim.hosts)
		prefix := testPrefix(sim.rng.IntN(300))
		duration := time.Duration(1+sim.rng.IntN(300)) * time.Second
		h.applyEntry(t, autoBlock(prefix.String(), duration, h.clock()))
		h.scheduleFlush()
		sim.run(50 * time.Millisecond)

		for _, u := range h.node.comparer.unmatchedPeers() {
			if age := h.clock().Sub(u.DiffersSince); !u.DiffersSince.IsZero() && age > 30*time.Second {
				t.Fatalf("%s has differed from %s for %s, want at most 30s", h.name, u.Name, age)
			}
		}
	}

	if perNode := repairBytes / seconds / len(sim.hosts); perNode > 100 {
		t.Errorf("comparisons take %d bytes per second and node, want at most 100", perNode)
	}
}

// Beyond a limit, each node removes expired manual entries at its own time. A repair must not keep restoring them.
func TestPrunedManualEntriesAreNoDifference(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	sim := newSimCluster(3, 2)
	sim.startAll()

	const permanent = block.MaxManual/2 + 1
	for i := range permanent + 100 {
		e := block.Entry{Prefix: testPrefix(i), Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
		if i >= permanent {
			e.Until = sim.now.Add(time.Minute)
		}
		sim.hosts[0].applyEntry(t, e)
	}
	sim.run(10 * time.Second)

	// Compare when the temporary entries have expired only on the second host.
	sim.hosts[1].skew = 20 * time.Second
	sim.run(45 * time.Second)
	for _, h := range sim.hosts {
		h.node.comparer.nextRandom = time.Time{}
	}
	sim.run(3 * time.Second)

	for i, h := range sim.hosts {
		want := permanent + 100*(1-i)
		if got := h.table.Count(h.clock()).Entries; got != want {
			t.Errorf("%s has %d entries, want %d", h.name, got, want)
		}
		h.wantInSync(t)
	}
}

func TestOldPeersGetNoChecksums(t *testing.T) {
	sim := newSimCluster(4, 3)
	sim.hosts[0].wire = 3
	sim.onWire = func(from, to string, msg []byte, _ bool) {
		if msg[1] >= kindChecksums && strings.Contains(from+to, "mx1") {
			t.Errorf("%s sends a message of kind %d to %s, want only kinds of version 3", from, msg[1], to)
		}
	}

	sim.startAll()
	sim.run(3 * time.Minute)

	for _, h := range sim.hosts {
		h.wantInSync(t)
	}
}

// Nodes of different releases must compute the same checksum.
func TestChecksumIsStable(t *testing.T) {
	now := simStart.Add(time.Minute)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	n.Receive("mx1", recordsMessage(sampleEntries()))

	c := checksums{at: now, sums: make([]uint64, 1)}
	count := n.fillChecksums(&c, now)

	if want := len(sampleEntries()); count != want {
		t.Errorf("the checksum covers %d entries, want %d", count, want)
	}
	if want := uint64(0xf22c5678e6d8a351); c.sums[0] != want {
		t.Errorf("checksum = %#x, want %#x as in release 0.5.0", c.sums[0], want)
	}
}

// Release 0.5.0 keeps lifts forever, and would send the expired ones in a repair after every comparison.
func TestExpiredLiftOfAPeerIsLeftOutOfComparisons(t *testing.T) {
	sim := newSimCluster(5, 2)
	sim.startAll()
	origin, receiver := sim.hosts[0], sim.hosts[1]
	origin.applyEntry(t, block.Entry{Prefix: testPrefix(0), Kind: block.Clear, Cause: block.Dictionary, Hits: 1})
	repair := encodeRepair(origin.table.CoveringEntries(testPrefix(0)))[0]
	sim.run(time.Minute)
	sim.fastForward(block.MaxAutomatic+time.Hour, 10)

	var isPruning bool
	sim.onWire = func(from, _ string, msg []byte, _ bool) {
		if from == receiver.name && msg[1] == kindChecksums {
			isPruning = msg[3]&checksumsPruning != 0
		}
	}
	check := func(wantPruning bool) {
		t.Helper()
		sim.run(2 * compareInterval)
		if isPruning != wantPruning {
			t.Errorf("checksums have the pruning flag: %v, want %v", isPruning, wantPruning)
		}
		for _, h := range sim.hosts {
			if got := h.table.Count(sim.now).Entries; got != 0 {
				t.Errorf("%s has %d entries, want 0", h.name, got)
			}
			h.wantInSync(t)
		}
	}

	check(false)
	receiver.node.Receive(origin.name, repair)
	check(true)
}
