package bpf

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// The delay is enabled per address family. Sources marked as seen are not held, and forgotten ones are held again.
func TestFirstSYNDelaySkipsSeenSources(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 1 << 10}, nil).onlyProgram("xdp")
	enabled := time.Now().Add(10 * time.Second)
	disabled := time.Time{}

	// The delay is enabled only for IPv6.
	must(t, filter.shield.HoldAlive(disabled, enabled))
	filter.wantSYNVerdict(t, PassNotBlocked, "192.0.2.1")
	filter.wantSYNVerdict(t, DropHeld, "2001:db8:1::1")

	// The delay is enabled only for IPv4.
	must(t, filter.shield.HoldAlive(enabled, disabled))
	filter.wantSYNVerdict(t, DropHeld, "192.0.2.1")
	filter.wantSYNVerdict(t, PassNotBlocked, "2001:db8:2::1", "2001:db8:1::1")

	// Sources that the agent has marked as seen are not held. In IPv6, that applies to the whole /64.
	must(t, filter.shield.HoldAlive(enabled, enabled))
	must(t, filter.shield.MarkSeen([]netip.Addr{
		netip.MustParseAddr("192.0.2.2"),
		netip.MustParseAddr("2001:db8:3::1"),
		netip.MustParseAddr("::ffff:192.0.2.3"),
	}))
	filter.wantSYNVerdict(t, PassNotBlocked, "192.0.2.2", "2001:db8:3::2", "192.0.2.3")
	filter.wantSYNVerdict(t, DropHeld, "192.0.2.4", "2001:db8:4::1")

	// A held source passes a second later.
	filter.advanceClock(time.Second)
	must(t, filter.shield.HoldAlive(enabled, enabled))
	filter.wantSYNVerdict(t, PassNotBlocked, "192.0.2.4")

	// A forgotten source is held again.
	must(t, filter.shield.Forget(netip.MustParseAddr("192.0.2.4")))
	must(t, filter.shield.Forget(netip.MustParseAddr("192.0.2.99"))) // an unknown source is not an error
	filter.wantSYNVerdict(t, DropHeld, "192.0.2.4")

	// So is a source that was last seen a day ago.
	filter.advanceClock(24 * time.Hour)
	must(t, filter.shield.HoldAlive(enabled, enabled))
	filter.wantSYNVerdict(t, DropHeld, "192.0.2.2")
}

// A source that is held while the tables grow stays held and passes after its delay. The agent can still release or
// block it.
func TestFirstSYNDelaySurvivesTableGrowth(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, nil).onlyProgram("xdp")
	filter.renewHoldLease(t, 5*time.Second)
	const waits, released, blocked = "192.0.2.1", "192.0.2.2", "192.0.2.3"
	for _, a := range []string{waits, released, blocked} {
		filter.wantVerdict(t, DropHeld, synPacket(a))
	}

	filter.forceNewGeneration(t)
	filter.wantVerdict(t, DropHeld, synPacket(waits))

	filter.releaseHeld(t, released)
	filter.wantVerdict(t, PassNotBlocked, synPacket(released))

	filter.blockAddr(t, blocked)
	filter.advanceClock(time.Second)
	filter.wantVerdict(t, DropExact, synPacket(blocked))
	filter.wantVerdict(t, PassNotBlocked, synPacket(waits))
}

// The reported end of the delay is correct even if the agent reads the event late.
func TestHeldSYNReportsEndOfDelay(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Hold: true}, nil).onlyProgram("xdp")

	// Make the low 32 bits of jiffies wrap half a second after the SYN, during its delay.
	jiffiesUntilWrap := 1<<32 - filter.model.now%(1<<32)
	filter.advanceJiffies(jiffiesUntilWrap - filter.model.hz/2)
	filter.renewHoldLease(t, 5*time.Second)
	filter.wantVerdict(t, DropHeld, synPacket("192.0.2.1"))
	filter.advanceClock(2 * time.Second)

	ctx, cancel := context.WithCancel(t.Context())
	got := make(chan HeldSYN, 1)
	done := make(chan error, 1)
	go func() { done <- filter.shield.FirstSeen(ctx, func(f HeldSYN) { got <- f }) }()
	held := <-got
	if held.Source.String() != "192.0.2.1" {
		t.Errorf("reported source = %s, want 192.0.2.1", held.Source)
	}

	// The delay lasted 0.9 of the 2 seconds, so it ended 1.1 s ago. A jiffy, at most 10 ms, is allowed for rounding.
	const wantAgo = 1100*time.Millisecond - 10*time.Millisecond
	if ago := time.Since(held.Until); ago < wantAgo {
		t.Errorf("the delay is reported to have ended %s ago, want at least %s", ago, wantAgo)
	}

	cancel()
	must(t, <-done)
}

// No source is evicted within a day, and so none is delayed twice, during a spoofed flood at the maximum rate with the
// map full of older entries. The flood is written directly to the map, or sent as packets if MXSHIELD_TEST_LONG=1.
func TestSeenSourcesAreNotEvictedWithinADay(t *testing.T) {
	t.Parallel()
	testenv.Require(t, testenv.Slow)
	if testing.Short() {
		t.Skip("skipped in short mode: too slow for an emulated machine")
	}
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: maxSYNRate}, nil).onlyProgram("xdp")
	prog := filter.progs["xdp"]
	pkt := synPacket("10.0.0.1")
	const sourceOffset = ethHeaderLen + 12 // of the IPv4 source address
	sendFrom := func(i uint32) {
		binary.BigEndian.PutUint32(pkt[sourceOffset:], i)
		if _, _, err := prog.Test(pkt); err != nil {
			t.Fatal(err)
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	var reported, sent atomic.Int64
	done := make(chan error, 1)
	go func() { done <- filter.shield.FirstSeen(ctx, func(HeldSYN) { reported.Add(1) }) }()

	const legitimate = 1000
	// These are the first addresses of separate ranges of sources: 10.0.0.0, 11.0.0.0 and so on.
	const oldBase, legitimateBase, burstBase, hourlyBase = 10 << 24, 11 << 24, 13 << 24, 14 << 24

	// holdSources makes n consecutive addresses, from base on, enter the map of seen sources.
	holdSources := func(base uint32, n int) {
		if !testenv.Long.IsMet() && n > legitimate {
			flood := make([]netip.Addr, n)
			for i := range flood {
				flood[i] = netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, base+uint32(i))))
			}
			must(t, filter.shield.MarkSeen(flood))
			return
		}

		for i := range n {
			if i%1000 == 0 {
				eventually(t, "the ring buffer is drained", func() bool { return reported.Load() == sent.Load() })
				filter.advanceClock(10 * time.Millisecond)
				must(t, filter.shield.HoldAlive(time.Now().Add(time.Minute), time.Time{}))
			}
			sendFrom(base + uint32(i))
			sent.Add(1)
		}
	}

	// Fill the map with sources from earlier days. Then add the sources that must not be evicted.
	holdSources(oldBase, maxSeenSources)
	filter.advanceClock(30 * time.Hour)
	holdSources(legitimateBase, legitimate)
	filter.advanceClock(time.Hour)

	var known []netip.Addr
	for i := range KnownSources {
		known = append(known, nthAddr("12.0.0.0", i))
	}
	must(t, filter.shield.MarkSeen(known))

	// The flood uses a day's budget at once, and another over 20 hours. The legitimate sources are then 22 hours old.
	holdSources(burstBase, DailyHolds)
	for i := range 20 {
		filter.advanceClock(time.Hour)
		holdSources(hourlyBase+uint32(i)<<16, DailyHolds/20)
	}
	filter.advanceClock(time.Hour)

	isEvicted := func(a netip.Addr) bool {
		key := sourceKey(a)
		var value shieldSeenValue
		return filter.shield.tables.gen.maps[shieldMapSeen].Lookup(&key, &value) != nil
	}
	for i := range legitimate {
		if a := nthAddr("11.0.0.0", i); isEvicted(a) {
			t.Fatalf("the held source %s was evicted within a day", a)
		}
	}
	if i := slices.IndexFunc(known, isEvicted); i >= 0 {
		t.Errorf("the known source %s was evicted within a day", known[i])
	}

	cancel()
	must(t, <-done)
}
