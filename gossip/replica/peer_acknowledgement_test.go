package replica

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestConfirmedListsPeersThatReceivedEntries(t *testing.T) {
	w := newSimCluster(1, 4)
	w.hosts[1].wire = 1
	w.startAll()
	w.run(3 * time.Second)
	origin := w.hosts[0]
	isolated := w.hosts[3]
	origin.addBlocks(t, 0, 5)
	w.run(time.Second)
	isolated.partition = 1
	from := origin.node.Position()
	origin.applyEntry(t, block.Entry{Prefix: mustPrefix("192.0.2.7/32"), Kind: block.Clear})
	to := origin.node.Position()
	expect := func(want ...string) {
		t.Helper()
		for range 20 {
			origin.node.Confirmed(from, to)
			w.run(tickInterval)
		}
		if got := origin.node.Confirmed(from, to); !slices.Equal(got, want) {
			t.Errorf("confirmed by %q, want %q", got, want)
		}
	}
	if got := origin.node.Confirmed(from, to); len(got) > 0 {
		t.Errorf("confirmed by %q before it was sent", got)
	}
	expect("mx2", "mx3")
	isolated.partition = 0
	expect("mx2", "mx3", "mx4")
}

func TestLagAgeGrowsOnlyWhileReplicationStalls(t *testing.T) {
	w := newSimCluster(1, 2)
	w.startAll()
	w.run(3 * time.Second)
	origin := w.hosts[0]
	receiver := w.hosts[1]
	age := func() (oldest time.Duration) {
		for _, o := range receiver.node.Stats().Origins {
			if !o.LagSince.IsZero() {
				oldest = max(oldest, w.now.Sub(o.LagSince))
			}
		}
		return oldest
	}

	// Under steady traffic with packet loss, some entry is missing most of the time, but never for long.
	w.net.lossRate = 0.2
	for i := range 1000 {
		origin.addBlocks(t, i, 1)
		w.run(200 * time.Millisecond)
		if age() > 30*time.Second {
			t.Fatalf("a lag of %s while entries arrive", age())
		}
	}

	// Datagrams arrive and streams do not, so a large burst is announced and never received.
	w.net.lossRate, w.net.streamFailureRate = 0, 1
	origin.addBlocks(t, 1000, 30_000)
	w.run(70 * time.Second)
	if age() < time.Minute {
		t.Errorf("the lag is %s old, want more than a minute", age())
	}
	w.net.streamFailureRate = 0
	w.run(30 * time.Second)
	if age() != 0 {
		t.Errorf("a lag of %s remains", age())
	}
}
