package replica

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestConfirmedListsPeersThatReceivedEntries(t *testing.T) {
	sim := newSimCluster(1, 4)
	sim.hosts[1].wire = 1
	sim.startAll()
	sim.run(3 * time.Second)
	origin, isolated := sim.hosts[0], sim.hosts[3]
	origin.addBlocks(t, 0, 5)
	sim.run(time.Second)

	isolated.partition = 1
	from := origin.node.Position()
	origin.applyEntry(t, block.Entry{Prefix: mustPrefix("192.0.2.7/32"), Kind: block.Clear})
	to := origin.node.Position()
	expect := func(want ...string) {
		t.Helper()
		for range 20 {
			origin.node.Confirmed(from, to)
			sim.run(tickInterval)
		}
		if got := origin.node.Confirmed(from, to); !slices.Equal(got, want) {
			t.Errorf("confirmed by %q, want %q", got, want)
		}
	}

	if got := origin.node.Confirmed(from, to); len(got) > 0 {
		t.Errorf("confirmed by %q before it was sent, want nobody", got)
	}
	expect("mx2", "mx3")

	isolated.partition = 0
	expect("mx2", "mx3", "mx4")
}

func TestLagAgeGrowsOnlyWhileReplicationStalls(t *testing.T) {
	sim := newSimCluster(1, 2)
	sim.startAll()
	sim.run(3 * time.Second)
	origin, receiver := sim.hosts[0], sim.hosts[1]
	age := func() (oldest time.Duration) {
		for _, o := range receiver.node.Stats().Origins {
			if !o.LagSince.IsZero() {
				oldest = max(oldest, sim.now.Sub(o.LagSince))
			}
		}
		return oldest
	}

	// Under steady traffic with packet loss, some entry is missing most of the time, but never for long.
	sim.net.lossRate = 0.2
	for i := range 1000 {
		origin.addBlocks(t, i, 1)
		sim.run(200 * time.Millisecond)
		if age() > 30*time.Second {
			t.Fatalf("a lag of %s while entries arrive, want at most 30s", age())
		}
	}

	// Datagrams arrive and streams do not, so a large burst is announced and never received.
	sim.net.lossRate = 0
	sim.net.streamFailureRate = 1
	origin.addBlocks(t, 1000, 30_000)
	sim.run(70 * time.Second)
	if age() < time.Minute {
		t.Errorf("the lag is %s old, want more than a minute", age())
	}

	sim.net.streamFailureRate = 0
	sim.run(30 * time.Second)
	if age() != 0 {
		t.Errorf("a lag of %s remains after streams work again, want 0", age())
	}
}
