package replica

import (
	"testing"
	"time"
)

// newPopulatedCluster returns a converged cluster in which each host has created n entries, and an extra host that has
// not started yet.
func newPopulatedCluster(t *testing.T, hosts, n int) (sim *simCluster, fresh *simHost) {
	sim = newSimCluster(hosts + 1)
	sim.net = networkConditions{delay: 2 * time.Millisecond}
	fresh = sim.hosts[hosts]
	sim.hosts = sim.hosts[:hosts]
	sim.startAll()
	sim.run(2 * time.Second)

	for _, h := range sim.hosts {
		h.addBlocks(t, n)
	}
	sim.runUntilConverged(t, hosts*n, time.Minute)
	sim.run(10 * time.Second)

	sim.hosts = append(sim.hosts, fresh)
	sim.sentBytes = 0
	return sim, fresh
}

// A host that needs two seconds per reply does not request data again that is waiting in its own inbox, and it catches
// up as fast as it can process the replies.
func TestSlowReceiverDoesNotRepeatPulls(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	const hosts, each = 2, 20_000
	sim, fresh := newPopulatedCluster(t, hosts, each)
	fresh.costPerKiB = 8 * time.Millisecond // 2 s for a reply of 256 KiB

	fresh.start()
	took := sim.runUntilConverged(t, hosts*each, 5*time.Minute)

	stats := fresh.node.Stats()
	work := time.Duration(stats.ReceivedBytes/1024) * fresh.costPerKiB
	t.Logf("%s for %s of work, %d pulls, %d timeouts, %d late, %.1f bytes per entry",
		took, work, stats.Pulls, stats.Timeouts, stats.Late, float64(sim.sentBytes)/hosts/each)
	if stats.Timeouts > 0 {
		t.Errorf("%d of %d pulls timed out, want none", stats.Timeouts, stats.Pulls)
	}
	if stats.Late > 0 {
		t.Errorf("%d replies were late, want none", stats.Late)
	}
	if sim.sentBytes > 25*hosts*each {
		t.Errorf("%d bytes for %d entries, want at most 25 each", sim.sentBytes, hosts*each)
	}
	if took > work+2*time.Second { // allow time for the first digest exchange
		t.Errorf("catching up took %s for %s of work, want at most 2 s more", took, work)
	}
}

// After the first reply from a slow peer, pulls to it no longer time out. That first reply is late but is still
// accepted.
func TestPullTimeoutAdaptsToSlowPeers(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	for _, tt := range []struct {
		cost     time.Duration // processing time per KiB; a pull is about 60 bytes
		timeouts uint64        // expected per peer before its RTT is known: after 0.5, 1.5 and 3.5 s
	}{
		{cost: 20 * time.Second, timeouts: 1}, // a reply after about 1.2 s
		{cost: 40 * time.Second, timeouts: 3}, // about 2.4 s, and more for a pull that waits behind another
	} {
		const hosts, each = 2, 24_000 // two replies from each peer cover its entries
		sim, fresh := newPopulatedCluster(t, hosts, each)
		for _, h := range sim.hosts[:hosts] {
			h.costPerKiB = tt.cost
		}

		fresh.start()
		took := sim.runUntilConverged(t, hosts*each, 10*time.Minute)

		stats := fresh.node.Stats()
		t.Logf("%s, %d pulls, %d timeouts, %d late, %.1f bytes per entry",
			took, stats.Pulls, stats.Timeouts, stats.Late, float64(sim.sentBytes)/hosts/each)
		limit := tt.timeouts * hosts
		if stats.Timeouts > limit {
			t.Errorf("at %s per KiB, %d pulls timed out, want at most %d", tt.cost, stats.Timeouts, limit)
		}
		if stats.Late > limit {
			t.Errorf("at %s per KiB, %d replies were late, want at most %d", tt.cost, stats.Late, limit)
		}
	}
}
