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
	}{
		{-10 * time.Minute, "clock is 10m behind"},
		{-40 * time.Second, "clock is 40s behind"},
		{40 * time.Second, "clock is 40s ahead of"},
		{10 * time.Minute, "clock is 10m ahead of"},
	} {
		t.Run(tt.skew.String(), func(t *testing.T) {
			sim := newSimCluster(1, 4)
			sim.startAll()
			sim.run(3 * time.Second)

			a, b := sim.hosts[0], sim.hosts[1]
			a.skew = tt.skew
			sim.run(5 * time.Second)
			stats := a.node.Stats()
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
			a.applyEntry(t, autoBlock("198.51.100.1/32", time.Hour, a.clock()))
			b.applyEntry(t, autoBlock("198.51.100.2/32", time.Hour, b.clock()))
			sim.run(5 * time.Second)
			a.wantDrops(t, "while muted", true, "198.51.100.1/32")
			b.wantDrops(t, "while muted", false, "198.51.100.1/32")
			if tt.skew > -time.Minute { // on a slower clock, the entry is deferred as a future one
				a.wantDrops(t, "while muted", true, "198.51.100.2/32")
			}
			if reason := sim.hosts[2].node.Stats().Muted; reason != "" {
				t.Errorf("another node has Muted = %q, want it empty", reason)
			}

			a.skew = 0
			sim.run(20 * time.Second)
			sim.fastForward(11*time.Minute, 30)
			for _, h := range sim.hosts {
				h.wantDrops(t, "after the clock was fixed", true, "198.51.100.1/32", "198.51.100.2/32")
				if reason := h.node.Stats().Muted; reason != "" {
					t.Errorf("after the clock was fixed, %s has Muted = %q, want it empty", h.name, reason)
				}
			}
		})
	}
}

func TestReplayedPacketsDoNotAffectClockOffset(t *testing.T) {
	now := simStart.Add(time.Hour)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	peer, net := newStandaloneNode(t, "mx1", &now, Options{})
	net.peers = []string{"mx2"}

	var old [][]byte
	for range 40 {
		old = append(old, peer.Digest())
		now = now.Add(2 * time.Second)
	}

	n.Receive("mx1", peer.Digest())
	for _, msg := range old {
		for range 3 {
			n.Receive("mx1", msg)
		}
		now = now.Add(time.Second)
		n.Tick(now)
		if s := n.Stats(); s.Muted != "" || s.Offset != 0 {
			t.Fatalf("after a replay, Muted = %q and Offset = %s, want neither", s.Muted, s.Offset)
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
