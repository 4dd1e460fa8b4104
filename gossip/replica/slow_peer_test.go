package replica

import (
	"testing"
	"time"
)

// newPopulatedCluster returns a converged cluster in which each host has created n entries, and an extra host that has
// not started yet.
func newPopulatedCluster(t *testing.T, hosts, n int) (w *simCluster, fresh *simHost) {
	w = newSimCluster(1, hosts+1)
	w.net = networkConditions{delay: 2 * time.Millisecond}
	fresh = w.hosts[hosts]
	w.hosts = w.hosts[:hosts]
	w.startAll()
	w.run(2 * time.Second)
	for i, h := range w.hosts {
		h.addBlocks(t, i*n, n)
	}
	w.runUntilConverged(t, hosts*n, time.Minute)
	w.run(10 * time.Second)
	w.hosts = append(w.hosts, fresh)
	w.sentBytes = 0
	return w, fresh
}

// A host that needs two seconds per reply does not request data again that is waiting in its own inbox, and it catches
// up as fast as it can process the replies.
func TestSlowReceiverDoesNotRepeatPulls(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	const hosts, each = 2, 20_000
	w, fresh := newPopulatedCluster(t, hosts, each)
	fresh.costPerKiB = 8 * time.Millisecond // 2 s for a reply of 256 KiB
	fresh.start()
	took := w.runUntilConverged(t, hosts*each, 5*time.Minute)
	s := fresh.node.Stats()
	work := time.Duration(s.ReceivedBytes/1024) * fresh.costPerKiB
	t.Logf("%s for %s of work, %d pulls, %d timeouts, %d late, %.1f bytes per entry", took, work, s.Pulls, s.Timeouts, s.Late, float64(w.sentBytes)/hosts/each)
	if s.Timeouts > 0 || s.Late > 0 {
		t.Errorf("%d of %d pulls timed out although their replies had arrived, %d replies were late", s.Timeouts, s.Pulls, s.Late)
	}
	if w.sentBytes > 25*hosts*each {
		t.Errorf("%d bytes for %d entries", w.sentBytes, hosts*each)
	}
	if took > work+2*time.Second { // allow time for the first digest exchange
		t.Errorf("catching up took %s for %s of work", took, work)
	}
}

// After the first reply from a slow peer, pulls to it no longer time out. That first reply is late but is still
// accepted.
func TestPullTimeoutAdaptsToSlowPeers(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	for _, c := range []struct {
		cost     time.Duration // processing time per KiB; a pull is about 60 bytes
		timeouts uint64        // expected per peer before its RTT is known: after 0.5, 1.5 and 3.5 s
	}{{20 * time.Second, 1}, {40 * time.Second, 3}} {
		const hosts, each = 2, 24_000 // two replies from each peer cover its entries
		w, fresh := newPopulatedCluster(t, hosts, each)
		for _, h := range w.hosts[:hosts] {
			h.costPerKiB = c.cost
		}
		fresh.start()
		took := w.runUntilConverged(t, hosts*each, 10*time.Minute)
		s := fresh.node.Stats()
		t.Logf("%s, %d pulls, %d timeouts, %d late, %.1f bytes per entry", took, s.Pulls, s.Timeouts, s.Late, float64(w.sentBytes)/hosts/each)
		if s.Timeouts > c.timeouts*hosts || s.Late > c.timeouts*hosts {
			t.Errorf("%d of %d pulls timed out, %d replies came late", s.Timeouts, s.Pulls, s.Late)
		}
	}
}
