package replica

import (
	"testing"
	"time"
)

// A node extends a block whenever its client offends again. That is one legitimate sender, however often it happens.
func TestExtendedBlockDoesNotTripBreaker(t *testing.T) {
	const sender = "198.51.100.7/32"
	sim := newSimCluster(2)
	sim.legitimate[mustPrefix(sender)] = true
	sim.startAll()
	sim.run(time.Second)
	origin, peer := sim.hosts[0], sim.hosts[1]

	for i := range 6 { // in the simulated cluster, three senders trip the breaker
		origin.addBlock(t, sender, time.Duration(1+i)*time.Hour)
		sim.run(time.Second)
	}
	peer.wantNoneSuspended(t, "after six blocks of one sender")
}
