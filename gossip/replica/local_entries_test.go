package replica

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// addLocalBlock blocks a prefix for an hour on this host only.
func (h *simHost) addLocalBlock(t *testing.T, prefix string) {
	t.Helper()
	e := autoBlock(prefix, time.Hour, h.clock())
	result, err := h.table.ApplyLocal(e, h.clock())
	if err != nil {
		t.Fatalf("ApplyLocal(%s): %v", prefix, err)
	}
	if !result.Entry.Local {
		t.Fatalf("ApplyLocal(%s) = %+v, want a local entry", prefix, result.Entry)
	}
	h.scheduleFlush()
}

// Local entries never reach a peer, whether by push, by a full pull after a restart, or after renumbering.
func TestLocalEntriesAreNotReplicated(t *testing.T) {
	sim := newSimCluster(3)
	sim.startAll()
	sim.run(time.Second)
	origin, peer := sim.hosts[0], sim.hosts[1]

	// New entries are pushed. The blocks in 198.51.100.0/24 are only local.
	origin.addLocalBlock(t, "198.51.100.1/32")
	origin.addBlock(t, "203.0.113.1/32", time.Hour)
	origin.addLocalBlock(t, "198.51.100.2/32")
	origin.addLocalBlock(t, "203.0.113.1/32") // the same prefix as the replicated block
	sim.run(3 * time.Second)

	// A peer that has lost its disk pulls everything.
	peer.crashAndLoseDisk()
	peer.start()
	sim.run(30 * time.Second)

	// The origin renumbers all its entries, which are then sent again.
	renumberAll := func(block.LogInfo) uint64 { return 0 }
	origin.node.startEpoch(origin.clock(), renumberAll)
	origin.addBlock(t, "203.0.113.2/32", time.Hour)
	sim.run(30 * time.Second)

	origin.wantBlocked(t, "at the end", "198.51.100.1/32", "198.51.100.2/32")
	for _, h := range sim.hosts[1:] {
		h.wantNotBlocked(t, "at the end", "198.51.100.1/32", "198.51.100.2/32")
	}
	for _, h := range sim.hosts {
		h.wantBlocked(t, "at the end", "203.0.113.1/32", "203.0.113.2/32")
		for _, e := range h.disk {
			if e.Local || mustPrefix("198.51.100.0/24").Overlaps(e.Prefix) {
				t.Errorf("%s persisted %v, want no local entry on disk", h.name, e)
			}
		}
	}

	if n := len(origin.table.CoveringEntries(mustPrefix("203.0.113.1/32"))); n != 2 {
		t.Errorf("%d entries, want the replicated one and the local one", n)
	}
}
