package replica

import (
	"strings"
	"testing"
	"time"
)

// A node with a skewed clock stops publishing, raises an alarm, and catches up once the clock is fixed. Its peers are
// unaffected.
func TestNodeWithSkewedClockStopsPublishing(t *testing.T) {
	for _, tt := range []struct {
		skew      time.Duration
		wantMuted string
		// defersPeerBlocks is set if the clock is so slow that the entries of peers seem to come from the future.
		defersPeerBlocks bool
	}{
		{skew: -10 * time.Minute, wantMuted: "clock is 10m behind", defersPeerBlocks: true},
		{skew: -40 * time.Second, wantMuted: "clock is 40s behind"},
		{skew: 40 * time.Second, wantMuted: "clock is 40s ahead of"},
		{skew: 10 * time.Minute, wantMuted: "clock is 10m ahead of"},
	} {
		t.Run(tt.skew.String(), func(t *testing.T) {
			sim := newSimCluster(4)
			sim.startAll()
			sim.run(3 * time.Second)

			// The clock of one host goes wrong by more than the limit of 30 seconds.
			skewed, peer := sim.hosts[0], sim.hosts[1]
			skewed.skew = tt.skew
			sim.run(5 * time.Second)
			stats := skewed.node.Stats()
			if !strings.Contains(stats.Muted, tt.wantMuted) {
				t.Fatalf("Muted = %q, want it to contain %q", stats.Muted, tt.wantMuted)
			}
			if len(stats.Alarms) == 0 || stats.Alarms[0].Key != "clock" {
				t.Errorf("Alarms = %v, want the clock alarm first", stats.Alarms)
			}
			if (stats.Offset + tt.skew).Abs() > time.Second {
				t.Errorf("Offset = %s, want about %s", stats.Offset, -tt.skew)
			}

			// The node enforces its blocks only locally, and still enforces those of its peers.
			skewed.addBlock(t, "198.51.100.1/32", time.Hour)
			peer.addBlock(t, "198.51.100.2/32", time.Hour)
			sim.run(5 * time.Second)
			skewed.wantBlocked(t, "while muted", "198.51.100.1/32")
			peer.wantNotBlocked(t, "while muted", "198.51.100.1/32")
			if !tt.defersPeerBlocks {
				skewed.wantBlocked(t, "while muted", "198.51.100.2/32")
			}
			if reason := sim.hosts[2].node.Stats().Muted; reason != "" {
				t.Errorf("another node has Muted = %q, want it empty", reason)
			}

			// The clock is fixed. Timestamps that were up to ten minutes ahead take that long to become valid.
			skewed.skew = 0
			sim.run(20 * time.Second)
			sim.fastForwardInSteps(11*time.Minute, 30)
			for _, h := range sim.hosts {
				h.wantBlocked(t, "after the clock was fixed", "198.51.100.1/32", "198.51.100.2/32")
				if reason := h.node.Stats().Muted; reason != "" {
					t.Errorf("after the clock was fixed, %s has Muted = %q, want it empty", h.name, reason)
				}
			}
		})
	}
}

// Old packets of a peer, replayed by an attacker, must not make a node believe that its own clock is ahead.
func TestReplayedPacketsDoNotAffectClockOffset(t *testing.T) {
	now := simStart.Add(time.Hour)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	peer, net := newStandaloneNode(t, "mx1", &now, Options{})
	net.peers = []string{"mx2"}

	// Record 80 seconds of the peer's packets, which is well beyond maxClockSkew.
	var old [][]byte
	for range 40 {
		old = append(old, peer.Digest())
		now = now.Add(2 * time.Second)
	}

	// The node gets a current packet, and then each old one three times.
	n.Receive("mx1", peer.Digest())
	for _, msg := range old {
		for range 3 {
			n.Receive("mx1", msg)
		}
		now = now.Add(time.Second)
		n.Tick(now)
		stats := n.Stats()
		if stats.Muted != "" {
			t.Fatalf("after a replay, Muted = %q, want it empty", stats.Muted)
		}
		if stats.Offset != 0 {
			t.Fatalf("after a replay, Offset = %s, want 0", stats.Offset)
		}
	}

	// A peer clock that really was set back is accepted after clockSampleTTL.
	now = now.Add(clockSampleTTL + time.Minute)
	n.Receive("mx1", old[0])
	n.Tick(now)
	if s := n.Stats(); s.Muted == "" {
		t.Errorf("after the peer's clock was set back, the node has the offset %s, want it muted", s.Offset)
	}
}

// All clocks are right, but mx1 handles its messages up to a minute after they have arrived.
func TestBacklogIsNoClockSkew(t *testing.T) {
	sim := newSimCluster(3)
	sim.startAll()
	slow := sim.hosts[0]
	slow.costPerKiB = 2 * time.Second
	for _, h := range sim.hosts[1:] {
		h.addBlocks(t, 1000)
	}

	var backlog time.Duration
	for range 120 {
		sim.run(time.Second)
		backlog = max(backlog, slow.Behind())
		if reason := slow.node.Stats().Muted; reason != "" {
			t.Fatalf("mx1 is muted (%s), want it to keep sending", reason)
		}
	}
	if backlog <= maxClockSkew {
		t.Errorf("the longest backlog was %s, want more than %s", backlog, maxClockSkew)
	}
}

// Peers take the highest epoch of a node for its current run.
func TestEpochIncreasesAfterClockWasSetBack(t *testing.T) {
	sim := newSimCluster(1)
	h := sim.hosts[0]
	h.skew = 20 * time.Second
	h.start()
	before := h.node.Position().epoch

	h.skew = 0
	h.restart()
	if after := h.node.Position().epoch; after <= before {
		t.Errorf("epoch %d follows %d, want a higher one", after, before)
	}
}

// Peers would take the entries of the second run for those of the first, which have the same sequence numbers.
func TestUnsavedEpochIsNotReusedWhileClockIsBehind(t *testing.T) {
	sim := newSimCluster(1)
	h := sim.hosts[0]
	h.skew = 20 * time.Second
	h.start()
	h.commit()

	h.skew = 0
	h.diskFull = true
	h.restart()
	unsaved := h.node.Position().epoch

	h.restart()
	if epoch := h.node.Position().epoch; epoch == unsaved {
		t.Errorf("two runs have the epoch %d", epoch)
	}
}
