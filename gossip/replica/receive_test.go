package replica

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A peer returns an entry of the node's own log in a repair. Unless the node may have created and removed that entry,
// it comes from another node with the same name.
func TestRepairRestoresOnlyRemovedAutomaticBlocksOfOwnLog(t *testing.T) {
	const removedSeq, storedSeq, unassignedSeq = 1, 2, 3
	for _, tt := range []struct {
		name     string
		seq      uint64
		cause    block.Cause
		wantDrop bool
	}{
		{"removed block", removedSeq, block.Dictionary, true},
		{"manual block", removedSeq, block.Manual, false},
		{"number of a stored block", storedSeq, block.Dictionary, false},
		{"unassigned number", unassignedSeq, block.Dictionary, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sim := newSimCluster(1)
			sim.startAll()
			host := sim.hosts[0]

			// After a first conflict, an unassigned number starts no further epoch for a minute.
			epoch, _ := host.table.LastSeq()
			host.node.Receive("mx8", digestMessage([]digestEntry{{host.name, epoch, rangeSet{{1, 9}}}}, sim.now))
			epoch, _ = host.table.LastSeq()

			// The second block replaces the first.
			host.addBlock(t, "198.51.100.1/32", time.Hour)
			host.addBlock(t, "198.51.100.1/32", 24*time.Hour)

			const client = "198.51.100.2/32"
			e := createdBy(host.name, epoch, tt.seq, sim.now, autoBlock(client, time.Hour, sim.now))
			e.Cause = tt.cause
			w := recordWriter{buf: logHeader(kindRepair, e.Origin, e.Epoch)}
			w.start(e.Seq-1, e.Stamp)
			w.add(&e, MaxDatagram)
			host.node.Receive("mx8", w.buf)

			host.wantAllInputUnderstood(t)
			if got := host.drops(client); got != tt.wantDrop {
				t.Errorf("%s is blocked: %t, want %t", client, got, tt.wantDrop)
			}
		})
	}
}
