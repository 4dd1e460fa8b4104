package replica

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Evidence of a distributed attack adds up across nodes, one node contributes at most half the threshold, and old or
// unblocked evidence stops counting.
func TestEvidenceAddsUpAndDecays(t *testing.T) {
	sim := newSimCluster(1, 12)
	sim.startAll()
	sim.run(time.Second)

	src := mustPrefix("198.51.100.7/32")
	other := mustPrefix("2001:db8:1:2::/64")
	for i, h := range sim.hosts[:10] {
		h.node.ShareEvidence(src, 40, uint32(i%2))
		h.scheduleFlush()
	}
	sim.hosts[0].node.ShareEvidence(other, 4_000_000, 0)
	if sim.hosts[1].node.ShareEvidence(other, 9, 0) {
		t.Error("points below the floor were shared")
	}

	sim.run(time.Second)
	if points, accepted := sim.hosts[11].node.RemoteEvidence(src); points < 395 || points > 400 || accepted != 5 {
		t.Errorf("RemoteEvidence from ten peers = %.1f, %d, want 395 to 400 and 5", points, accepted)
	}
	if points, _ := sim.hosts[0].node.RemoteEvidence(src); points < 355 || points > 360 {
		t.Errorf("RemoteEvidence without the node's own points = %.1f, want 355 to 360", points)
	}
	if points, _ := sim.hosts[11].node.RemoteEvidence(other); points != 50 {
		t.Errorf("one node contributes %.1f points, want 50", points)
	}

	// The newest record wins, and decays to half its value within an hour.
	sim.hosts[0].node.ShareEvidence(other, 80, 2)
	sim.hosts[0].scheduleFlush()
	sim.run(time.Second)
	sim.now = sim.now.Add(59 * time.Minute)
	if points, accepted := sim.hosts[11].node.RemoteEvidence(other); points < 40 || points > 41 || accepted != 2 {
		t.Errorf("RemoteEvidence after an hour = %.1f, %d, want 40 to 41 and 2", points, accepted)
	}

	sim.run(10 * time.Second) // a message that was in flight during the jump makes its receiver distrust its clock

	// Unblocking a prefix discards the evidence for the sources in it.
	unblock := block.Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: block.Clear, Until: sim.now.Add(time.Hour)}
	sim.hosts[5].applyEntry(t, unblock)
	sim.run(time.Second)
	if points, _ := sim.hosts[11].node.RemoteEvidence(src); points != 0 {
		t.Errorf("%.1f points after the unblock, want 0", points)
	}

	sim.hosts[11].node.Suspend("mx1")
	if points, _ := sim.hosts[11].node.RemoteEvidence(other); points != 0 {
		t.Errorf("%.1f points from a suspended node, want 0", points)
	}

	sim.hosts[11].node.Resume("mx1")
	sim.now = sim.now.Add(62 * time.Minute)
	if points, _ := sim.hosts[11].node.RemoteEvidence(other); points != 0 {
		t.Errorf("%.1f points after two half-lives, want 0", points)
	}
	sim.run(2 * time.Minute)
	if s := sim.hosts[11].node.Stats(); s.Evidence != 0 {
		t.Errorf("%d records are left, want 0", s.Evidence)
	}
}

// When one node penalizes a source, the peers that accepted its mail reply once with their evidence, and the replies
// trigger no further messages. Locking is as in the daemon, where Accepted acquires a lock that is held around
// ShareEvidence and RemoteEvidence.
func TestPeersReplyOnceWithEvidence(t *testing.T) {
	sim := newSimCluster(1, 4)
	src := mustPrefix("198.51.100.7/32")
	acceptedBy := map[string]uint32{"mx2": 500, "mx3": 20}
	received := map[string]int{}
	for _, h := range sim.hosts {
		h.onEvidence = func(list []EvidenceUpdate) {
			for _, e := range list {
				received[h.name]++
				if e.Source != src {
					t.Errorf("%s received evidence for %s, want %s", h.name, e.Source, src)
				}
				if !e.Asks || acceptedBy[h.name] == 0 {
					continue
				}
				if queued := h.node.ReplyWithEvidence(e.Source, 0, acceptedBy[h.name]); queued {
					h.scheduleFlush()
				}
			}
		}
	}

	sim.startAll()
	sim.run(time.Second)
	share := func(points uint32) {
		if !sim.hosts[0].node.ShareEvidence(src, points, 0) {
			t.Errorf("%d points were not shared", points)
		}
		sim.hosts[0].scheduleFlush()
		sim.run(time.Second)
	}

	wantUpdates := func(when, host string, want int) {
		t.Helper()
		if got := received[host]; got != want {
			t.Errorf("%s: %s has received %d updates, want %d", when, host, got, want)
		}
	}
	wantAccepted := func(when string, want uint64) {
		t.Helper()
		if _, accepted := sim.hosts[0].node.RemoteEvidence(src); accepted != want {
			t.Errorf("%s: the peers report %d accepted messages, want %d", when, accepted, want)
		}
	}

	share(10)
	wantAccepted("first report", 520)
	wantUpdates("first report", "mx1", 2)
	wantUpdates("first report", "mx4", 3)

	// It is too soon for the peers to repeat their replies.
	share(20)
	wantUpdates("second report", "mx1", 2)

	// The peers repeat their replies in case they were lost.
	sim.run(10 * time.Second)
	share(40)
	wantUpdates("third report", "mx1", 4)

	// mx3 has a new value and replies at once.
	acceptedBy["mx3"] = 50
	share(60)
	wantAccepted("fourth report", 550)
	wantUpdates("fourth report", "mx1", 5)

	sim.run(time.Minute)
	wantUpdates("a minute later", "mx1", 5)
}

func TestEvidenceIsBounded(t *testing.T) {
	now := simStart
	n, net := newStandaloneNode(t, "mx2", &now, Options{Evidence: EvidenceOptions{Max: 100}})
	net.peers = nil

	for i := range 1000 {
		n.ShareEvidence(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32), 50, 0)
	}
	if s := n.Stats(); s.Evidence != 100 || s.EvidenceDropped != 900 {
		t.Errorf("%d records are stored and %d dropped, want 100 and 900", s.Evidence, s.EvidenceDropped)
	}

	now = now.Add(3 * time.Hour)
	n.Tick(now)
	if !n.ShareEvidence(mustPrefix("198.18.77.1/32"), 50, 0) {
		t.Error("no capacity after the old records expired")
	}
}
