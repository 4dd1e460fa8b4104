package bpf

import "testing"

func TestDriverDropsEqualDropsOfFilter(t *testing.T) {
	pair := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: Native})
	blockAttacker(t, s)
	must(t, s.Attach())

	const packets = 5
	for range packets {
		pair.passes(t, attackerIP)
	}

	// The driver updates its counters after it has passed on the last packet.
	eventually(t, "the driver counts 5 drops", func() bool {
		got, err := DriverDrops(hostDev)
		must(t, err)
		return got == packets
	})
	if got, err := DriverDrops("lo"); got != 0 {
		t.Errorf("DriverDrops(lo) = %d, %v; want 0 for a driver without statistics", got, err)
	}
}

func TestXDPDropsAreCountedOnce(t *testing.T) {
	for name, stats := range map[string]map[string]uint64{
		"queues":           {"rx_queue_0_xdp_drops": 3, "rx_queue_1_xdp_drops": 4, "rx_queue_0_drops": 9},
		"total":            {"rx_xdp_drop": 7, "tx_xdp_tx_drops": 9},
		"queues and total": {"rx_xdp_drops": 7, "rx0_xdp_drops": 3, "rx1_xdp_drops": 4},
	} {
		if got := sumXDPDrops(stats); got != 7 {
			t.Errorf("%s: sumXDPDrops = %d, want 7", name, got)
		}
	}
}
