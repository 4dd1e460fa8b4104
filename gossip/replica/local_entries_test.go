package replica

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Local entries never reach a peer, whether by push, by a full pull after a restart, or after renumbering.
func TestLocalEntriesAreNotReplicated(t *testing.T) {
	sim := newSimCluster(1, 3)
	sim.startAll()
	sim.run(time.Second)
	a := sim.hosts[0]
	local := func(p string) {
		t.Helper()
		result, err := a.table.ApplyLocal(autoBlock(p, time.Hour, a.clock()), a.clock())
		if err != nil {
			t.Fatalf("ApplyLocal(%s): %v", p, err)
		}
		if !result.Entry.Local {
			t.Fatalf("ApplyLocal(%s) = %+v, want a local entry", p, result.Entry)
		}
		a.scheduleFlush()
	}

	local("198.51.100.1/32")
	a.applyEntry(t, autoBlock("203.0.113.1/32", time.Hour, a.clock()))
	local("198.51.100.2/32")
	local("203.0.113.1/32") // the same prefix as the replicated block
	sim.run(3 * time.Second)

	b := sim.hosts[1]
	b.crash(true) // the host loses its disk, so it pulls everything
	b.start()
	sim.run(30 * time.Second)

	a.node.startEpoch(a.clock(), func(block.LogInfo) uint64 { return 0 })
	a.applyEntry(t, autoBlock("203.0.113.2/32", time.Hour, a.clock()))
	sim.run(30 * time.Second)

	for _, h := range sim.hosts {
		own := h == a
		h.wantDrops(t, "at the end", own, "198.51.100.1/32", "198.51.100.2/32")
		h.wantDrops(t, "at the end", true, "203.0.113.1/32", "203.0.113.2/32")
		for _, e := range h.disk {
			if e.Local || mustPrefix("198.51.100.0/24").Overlaps(e.Prefix) {
				t.Errorf("%s persisted %v, want no local entry on disk", h.name, e)
			}
		}
	}

	if n := len(a.table.CoveringEntries(mustPrefix("203.0.113.1/32"))); n != 2 {
		t.Errorf("%d entries, want the replicated one and the local one", n)
	}
}
