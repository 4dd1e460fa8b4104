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
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 1 << 10}, nil).onlyProgram("xdp")
	leaseEnd := time.Now().Add(10 * time.Second)
	held := func(src string) bool {
		t.Helper()
		r, _ := filter.run(t, "xdp", synPacket(src))
		if r != DropHeld && r != PassNotBlocked {
			t.Fatalf("SYN from %s: got %s, want %s or %s", src, r, DropHeld, PassNotBlocked)
		}
		return r == DropHeld
	}

	must(t, filter.shield.HoldAlive(time.Time{}, leaseEnd))
	if held("192.0.2.1") || !held("2001:db8:1::1") {
		t.Error("want only IPv6 sources to be held")
	}

	must(t, filter.shield.HoldAlive(leaseEnd, time.Time{}))
	if !held("192.0.2.1") || held("2001:db8:2::1") || held("2001:db8:1::1") {
		t.Error("want only IPv4 sources to be held")
	}

	must(t, filter.shield.HoldAlive(leaseEnd, leaseEnd))
	must(t, filter.shield.MarkSeen([]netip.Addr{
		netip.MustParseAddr("192.0.2.2"),
		netip.MustParseAddr("2001:db8:3::1"),
		netip.MustParseAddr("::ffff:192.0.2.3"),
	}))
	for src, want := range map[string]bool{
		"192.0.2.2": false, "2001:db8:3::2": false, "192.0.2.3": false,
		"192.0.2.4": true, "2001:db8:4::1": true,
	} {
		if got := held(src); got != want {
			t.Errorf("SYN from %s is held: %t, want %t", src, got, want)
		}
	}

	filter.advanceClock(filter.model.hz)
	must(t, filter.shield.HoldAlive(leaseEnd, leaseEnd))
	if held("192.0.2.4") {
		t.Fatal("held a second time")
	}

	must(t, filter.shield.Forget(netip.MustParseAddr("192.0.2.4")))
	must(t, filter.shield.Forget(netip.MustParseAddr("192.0.2.99"))) // an unknown source is not an error
	if !held("192.0.2.4") {
		t.Error("a forgotten source was not held")
	}

	filter.advanceClock(24 * 3600 * filter.model.hz)
	must(t, filter.shield.HoldAlive(leaseEnd, leaseEnd))
	if !held("192.0.2.2") {
		t.Error("a source last seen a day ago was not held")
	}
}

// A source that is held while the tables grow stays held and passes after its delay. The agent can still release or
// block it.
func TestFirstSYNDelaySurvivesTableGrowth(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, nil).onlyProgram("xdp")
	filter.renewHoldLease(t, 5*time.Second)
	const waits, released, blocked = "192.0.2.1", "192.0.2.2", "192.0.2.3"
	for _, a := range []string{waits, released, blocked} {
		filter.expect(t, DropHeld, synPacket(a))
	}

	must(t, filter.shield.growTable(true, 0))
	filter.progs["xdp"] = xdpProgram(filter.shield)
	filter.expect(t, DropHeld, synPacket(waits))

	must(t, filter.shield.Release(netip.MustParseAddr(released)))
	filter.model.seen[clientPrefix(netip.MustParseAddr(released))] = seenModel{filter.model.now, 0}
	filter.expect(t, PassNotBlocked, synPacket(released))

	must(t, filter.shield.Set(netip.MustParsePrefix(blocked+"/32"), ScopeAll, futureTime))
	filter.ref.rules = append(filter.ref.rules, rule(blocked+"/32", ScopeAll, futureTime))
	filter.advanceClock(filter.model.hz)
	filter.expect(t, DropExact, synPacket(blocked))
	filter.expect(t, PassNotBlocked, synPacket(waits))
}

// The reported end of the delay is correct even if the agent reads the event late.
func TestHeldSYNReportsEndOfDelay(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Hold: true}, nil).onlyProgram("xdp")
	// Make the low 32 bits of jiffies wrap during the test.
	filter.advanceClock(1<<32 - filter.model.now&(1<<32-1) - filter.model.hz/2)
	filter.renewHoldLease(t, 5*time.Second)
	filter.expect(t, DropHeld, synPacket("192.0.2.1"))
	filter.advanceClock(2 * filter.model.hz)

	ctx, cancel := context.WithCancel(t.Context())
	got := make(chan HeldSYN, 1)
	done := make(chan error, 1)
	go func() { done <- filter.shield.FirstSeen(ctx, func(f HeldSYN) { got <- f }) }()
	held := <-got
	if held.Source.String() != "192.0.2.1" {
		t.Errorf("reported source = %s, want 192.0.2.1", held.Source)
	}
	if ago := time.Since(held.Until); ago < 1090*time.Millisecond {
		t.Errorf("the delay is reported to have ended %s ago, want at least 1.09s", ago)
	}

	cancel()
	must(t, <-done)
}

// No source is evicted within a day, and so none is delayed twice, during a spoofed flood at the maximum rate with the
// map full of older entries. The flood is written directly to the map, or sent as packets if MXSHIELD_TEST_LONG=1.
func TestSeenSourcesAreNotEvictedWithinADay(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	if testing.Short() {
		t.Skip("skipped in short mode: too slow for an emulated machine")
	}
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: maxSYNRate}, nil).onlyProgram("xdp")
	prog := filter.progs["xdp"]
	pkt := synPacket("10.0.0.1")
	sourceOffset := 14 + 12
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

	hour := 3600 * filter.model.hz
	const legitimate = 1000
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
				filter.advanceClock(filter.model.hz / 100)
				must(t, filter.shield.HoldAlive(time.Now().Add(time.Minute), time.Time{}))
			}
			sendFrom(base + uint32(i))
			sent.Add(1)
		}
	}

	holdSources(10<<24, maxSeenSources) // fills the map with sources from earlier days
	filter.advanceClock(30 * hour)
	holdSources(11<<24, legitimate)
	filter.advanceClock(hour)

	var known []netip.Addr
	for i := range KnownSources {
		known = append(known, netip.AddrFrom4([4]byte{12, byte(i >> 16), byte(i >> 8), byte(i)}))
	}
	must(t, filter.shield.MarkSeen(known))

	holdSources(13<<24, DailyHolds)
	for i := range 20 {
		filter.advanceClock(hour)
		holdSources(14<<24+uint32(i)<<16, DailyHolds/20)
	}
	filter.advanceClock(hour)

	isEvicted := func(a netip.Addr) bool {
		key := sourceKey(a)
		var value shieldSeenValue
		return filter.shield.tables.gen.maps[shieldMapSeen].Lookup(&key, &value) != nil
	}
	for i := range legitimate {
		if a := netip.AddrFrom4([4]byte{11, 0, byte(i >> 8), byte(i)}); isEvicted(a) {
			t.Fatalf("the held source %s was evicted within a day", a)
		}
	}
	if i := slices.IndexFunc(known, isEvicted); i >= 0 {
		t.Errorf("the known source %s was evicted within a day", known[i])
	}

	cancel()
	must(t, <-done)
}
