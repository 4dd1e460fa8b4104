package integration_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/bpf"
)

func TestBlockHoldsAtStartAfterClockWasSetBack(t *testing.T) {
	s := newStallFixture(t, "veth", bpf.Auto)
	shield := s.agent.Shield
	now := time.Now()

	// An earlier run, whose clock was far ahead, has left its offset in the maps.
	synctest.Test(t, func(*testing.T) {
		time.Sleep(time.Until(now.AddDate(0, 0, 90)))
		shield.ClockStepped()
	})

	client := netip.MustParsePrefix("198.18.1.5/32")
	_, err := s.agent.Table.Apply(block.Entry{
		Prefix: client,
		Kind:   block.Block,
		Cause:  block.Manual,
		Scope:  block.ScopeMX,
		Until:  now.Add(time.Hour),
	}, now)
	must(t, err)

	wait, err := s.agent.Attach()
	must(t, err)
	wait()

	must(t, s.busy(synFrame(client.Addr())))
	var counters bpf.Counters
	agenttest.Eventually(t, "the filter has seen the packet", func() bool {
		counters, err = shield.Counters()
		return err == nil && counters.Packets() > 0
	})
	if counters[bpf.DropExact] != 1 {
		t.Errorf("the counters are %v, want one drop of a blocked address", counters)
	}
}
