package replica

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A node that blocks legitimate senders is suspended by the peers that accepted their mail, before the offending blocks
// are enforced. All its entries are then ignored until an operator resumes it.
// In the simulated cluster, it takes three such blocks.
func TestBreakerSuspendsNodeThatBlocksLegitimateSenders(t *testing.T) {
	sim := newSimCluster(3)
	for i := range 3 {
		sim.legitimate[mustPrefix(fmt.Sprintf("198.51.100.%d/32", i))] = true
	}
	sim.startAll()
	sim.run(time.Second)
	faulty, peer := sim.hosts[0], sim.hosts[1] // mx1 and mx2

	// One legitimate sender is not enough.
	faulty.addBlock(t, "203.0.113.1/32", time.Hour)
	peer.addBlock(t, "203.0.113.2/32", time.Hour)
	faulty.addBlock(t, "198.51.100.0/32", time.Hour)
	sim.run(time.Second)
	peer.wantNoneSuspended(t, "after one legitimate sender")
	peer.wantBlocked(t, "after one legitimate sender", "203.0.113.1/32")

	// Blocking the same source again does not count.
	faulty.addBlock(t, "198.51.100.0/32", 2*time.Hour)
	faulty.applyEntry(t, block.Entry{Prefix: mustPrefix("203.0.113.2/32"), Kind: block.Allow, Cause: block.Manual})
	sim.run(time.Second)
	peer.wantNoneSuspended(t, "after a repeated block")
	peer.wantNotBlocked(t, "after a repeated block", "203.0.113.2/32")

	// Three legitimate senders trip the breaker.
	for i := range 3 {
		faulty.addBlock(t, fmt.Sprintf("198.51.100.%d/32", i), time.Hour)
	}
	sim.run(time.Second)
	for _, h := range sim.hosts[1:] {
		h.wantSuspended(t, "after three legitimate senders", "mx1")
		h.wantNotBlocked(t, "after the suspension", "198.51.100.2/32", "203.0.113.1/32")
		h.wantBlocked(t, "after the suspension", "203.0.113.2/32")
	}
	stats := peer.node.Stats()
	if stats.Suspensions != 1 {
		t.Errorf("Suspensions = %d, want 1", stats.Suspensions)
	}
	const wantText = `node "mx1" is suspended`
	if len(stats.Alarms) != 1 || !strings.Contains(stats.Alarms[0].Text, wantText) {
		t.Errorf("Alarms = %v, want one that contains %q", stats.Alarms, wantText)
	}

	// The suspension survives a restart, and Resume ends it.
	peer.restart()
	sim.run(3 * time.Second)
	peer.wantNotBlocked(t, "after the restart", "203.0.113.1/32")
	if resumed := peer.node.Resume("mx1"); !resumed {
		t.Error("Resume(mx1) = false, want true")
	}
	peer.wantBlocked(t, "after Resume", "203.0.113.1/32")

	// ClearOrigin undoes the entries of mx1.
	if _, err := peer.table.ClearOrigin("mx1", peer.clock()); err != nil {
		t.Fatal(err)
	}
	sim.run(time.Second)
	for _, h := range sim.hosts {
		h.wantNotBlocked(t, "after the origin clear", "198.51.100.2/32", "203.0.113.1/32")
		h.wantBlocked(t, "after the origin clear", "203.0.113.2/32")
	}
}

// mx1 blocks many clients, some of which have delivered mail to mx2. mx2 suspends mx1 only if there are at least ten
// such senders, and they are high-volume senders, or 5% of the blocks, or 10% of all senders of mx2.
func TestBreakerWeighsShareOfLegitimateSenders(t *testing.T) {
	for _, tt := range []struct {
		name          string
		blocks        int // clients that mx1 blocks
		lowVolume     int // blocked clients that delivered some mail to mx2
		highVolume    int // blocked clients that delivered much mail to mx2
		allSenders    int // clients that deliver to mx2, blocked or not
		wantSuspended bool
	}{
		{name: "a botnet", blocks: 5000, lowVolume: 100, allSenders: 10_000, wantSuspended: false},
		{name: "many of the senders", blocks: 5000, lowVolume: 12, allSenders: 40, wantSuspended: true},
		{name: "senders only", blocks: 12, lowVolume: 12, allSenders: 10_000, wantSuspended: true},
		{name: "high-volume senders", blocks: 5000, highVolume: 12, allSenders: 10_000, wantSuspended: true},
		{name: "nine senders", blocks: 5000, lowVolume: 5, highVolume: 4, allSenders: 10, wantSuspended: false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// The senders are spread evenly over the blocked clients.
			volumes := map[netip.Prefix]MailVolume{}
			senders := tt.lowVolume + tt.highVolume
			spacing := tt.blocks / senders
			for i := range tt.lowVolume {
				volumes[testPrefix(i*spacing)] = SomeMail
			}
			for i := tt.lowVolume; i < senders; i++ {
				volumes[testPrefix(i*spacing)] = MuchMail
			}
			now := simStart.Add(time.Minute)
			node, _ := newStandaloneNode(t, "mx2", &now, Options{
				Accepted: func(p netip.Prefix) MailVolume { return volumes[p] },
				Senders:  func() int { return tt.allSenders },
			})

			const blocksPerDatagram = 40
			for part := range slices.Chunk(blocksCreatedBy("mx1", tt.blocks), blocksPerDatagram) {
				node.Receive("mx1", recordsMessage(part))
				now = now.Add(time.Second)
			}

			stats := node.Stats()
			if int(stats.Merged) != tt.blocks {
				t.Errorf("%d entries merged, want %d", stats.Merged, tt.blocks)
			}
			if got := len(node.table.Suspended()) > 0; got != tt.wantSuspended {
				t.Errorf("suspended = %v, want %v; alarms: %v", got, tt.wantSuspended, stats.Alarms)
			}
		})
	}
}

// blocksCreatedBy returns automatic blocks of the first n test prefixes, as the named node would number them.
func blocksCreatedBy(origin string, n int) (list []block.Entry) {
	for i := range n {
		list = append(list, block.Entry{
			Origin: origin,
			Epoch:  block.NewEpoch(simStart, 1),
			Seq:    uint64(i + 1),
			Stamp:  block.StampAt(simStart) + block.Stamp(i),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Since:  simStart,
			Until:  simStart.Add(time.Hour),
			Prefix: testPrefix(i),
		})
	}
	return list
}

// unblock unblocks a prefix with a grace period of an hour.
func (h *simHost) unblock(t *testing.T, prefix string) {
	t.Helper()
	h.applyEntry(t, block.Entry{Prefix: mustPrefix(prefix), Kind: block.Clear, Until: h.clock().Add(time.Hour)})
}

// A mass unblock by one member, by any method, raises an alarm on all its peers but still takes effect. An occasional
// unblock raises no alarm.
func TestMassUnblockRaisesAlarm(t *testing.T) {
	t.Run("wide unblocks", func(t *testing.T) {
		sim, mx3 := newClusterWithBlocks(t)
		mx3.unblock(t, "198.18.0.0/16")
		mx3.unblock(t, "198.19.0.0/16")
		checkMassUnblockByMx3(t, sim)
	})

	t.Run("allowlist entry", func(t *testing.T) {
		sim, mx3 := newClusterWithBlocks(t)
		mx3.applyEntry(t, block.Entry{Prefix: mustPrefix("198.18.0.0/16"), Kind: block.Allow, Cause: block.Manual})
		checkMassUnblockByMx3(t, sim)
	})

	t.Run("single unblocks", func(t *testing.T) {
		sim, mx3 := newClusterWithBlocks(t)
		for i := range 150 {
			mx3.unblock(t, fmt.Sprintf("198.18.0.%d/32", i))
		}
		checkMassUnblockByMx3(t, sim)
	})

	t.Run("origin clear", func(t *testing.T) {
		sim, mx3 := newClusterWithBlocks(t)
		if _, err := mx3.table.ClearOrigin("mx1", mx3.clock()); err != nil {
			t.Fatal(err)
		}
		mx3.scheduleFlush()
		checkMassUnblockByMx3(t, sim)
	})
}

// newClusterWithBlocks returns a cluster of three hosts, in which mx1 has blocked 200 addresses in 198.18.0.0/24 and
// mx2 100 others. mx2 has also unblocked 8 of those of mx1, which must raise no alarm.
func newClusterWithBlocks(t *testing.T) (sim *simCluster, mx3 *simHost) {
	t.Helper()
	sim = newSimCluster(3)
	sim.startAll()
	sim.run(time.Second)
	mx1, mx2 := sim.hosts[0], sim.hosts[1]

	for i := range 200 {
		mx1.addBlock(t, fmt.Sprintf("198.18.0.%d/32", i), 72*time.Hour)
	}
	for i := range 100 {
		mx2.addBlock(t, fmt.Sprintf("198.51.100.%d/32", i), 72*time.Hour)
	}
	sim.run(time.Second)

	mx2.unblock(t, "198.18.0.192/29")
	sim.run(time.Second)
	if text := alarmText(mx1.node, "opened mx2"); text != "" {
		t.Errorf("a small unblock raised the alarm %q, want none", text)
	}
	return sim, sim.hosts[2]
}

// checkMassUnblockByMx3 checks what follows when mx3 has unblocked between 100 and 199 of the blocks of mx1.
func checkMassUnblockByMx3(t *testing.T, sim *simCluster) {
	mx1, mx2, mx3 := sim.hosts[0], sim.hosts[1], sim.hosts[2]
	const alarmKey = "opened mx3"

	// The peers raise an alarm, but honor the unblock.
	sim.run(time.Second)
	for _, peer := range []*simHost{mx1, mx2} {
		const want = `node "mx3" unblocked or allowlisted 1` // the first digit of the count
		if text := alarmText(peer.node, alarmKey); !strings.Contains(text, want) {
			t.Errorf("%s has the alarm %q, want it to contain %q", peer.name, text, want)
		}
		peer.wantNotBlocked(t, "after the mass unblock", "198.18.0.1/32")
	}
	if text := alarmText(mx3.node, alarmKey); text != "" {
		t.Errorf("mx3 raised the alarm %q about itself, want none", text)
	}

	// Suspending mx3 restores the blocks.
	mx1.node.Suspend("mx3")
	mx1.wantBlocked(t, "after mx3 was suspended", "198.18.0.1/32")

	// Unblocks are counted for ten minutes. A single one after that time raises no alarm.
	sim.fastForwardInSteps(11*time.Minute, 2)
	mx3.unblock(t, "198.51.100.0/32")
	sim.run(90 * time.Second)
	if text := alarmText(mx2.node, alarmKey); text != "" {
		t.Errorf("after the window, the alarm is %q, want none", text)
	}
}

// While mx2 is down, mx1 blocks six of its senders. What counts is whether it did so at once, and whether they are
// still blocked when mx2 returns.
func TestCatchingUpSuspendsOnlyForBurstInForce(t *testing.T) {
	for _, tt := range []struct {
		name                  string
		interval              time.Duration
		unblocks, isSuspended bool
	}{
		{name: "one every 20 minutes", interval: 20 * time.Minute},
		{name: "burst that was unblocked", interval: time.Second, unblocks: true},
		{name: "burst", interval: time.Second, isSuspended: true},
	} {
		sim := newSimCluster(2)
		origin, returning := sim.hosts[0], sim.hosts[1]
		origin.start()
		for i := range 6 {
			sender := testPrefix(i)
			sim.legitimate[sender] = true
			origin.addBlock(t, sender.String(), 72*time.Hour)
			sim.fastForwardInSteps(tt.interval, 1)
			if tt.unblocks {
				origin.applyEntry(t, block.Entry{Prefix: sender, Kind: block.Clear, Until: origin.clock()})
			}
		}
		origin.addBlock(t, "203.0.113.1/32", 72*time.Hour)

		sim.fastForwardInSteps(8*time.Hour, 10)
		returning.start()
		sim.run(10 * time.Second)

		if tt.isSuspended {
			returning.wantSuspended(t, tt.name, origin.name)
		} else {
			returning.wantBlocked(t, tt.name, "203.0.113.1/32")
		}
	}
}
