package bpf

import (
	"context"
	"encoding/binary"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// The delay is enabled per address family. Sources marked as seen are not held, and forgotten ones are held again.
func TestFirstSYNDelaySkipsSeenSources(t *testing.T) {
	l := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 1 << 10}, nil).onlyProgram("xdp")
	leaseEnd := time.Now().Add(10 * time.Second)
	held := func(src string) bool {
		t.Helper()
		r, _ := l.run(t, "xdp", synPacket(src))
		if r != DropHeld && r != PassNotBlocked {
			t.Fatalf("%s: %s", src, r)
		}
		return r == DropHeld
	}
	must(t, l.shield.HoldAlive(time.Time{}, leaseEnd))
	if held("192.0.2.1") || !held("2001:db8:1::1") {
		t.Error("want only IPv6 sources to be held")
	}
	must(t, l.shield.HoldAlive(leaseEnd, time.Time{}))
	if !held("192.0.2.1") || held("2001:db8:2::1") || held("2001:db8:1::1") {
		t.Error("want only IPv4 sources to be held")
	}
	must(t, l.shield.HoldAlive(leaseEnd, leaseEnd))
	must(t, l.shield.MarkSeen([]netip.Addr{netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("2001:db8:3::1"), netip.MustParseAddr("::ffff:192.0.2.3")}))
	for src, want := range map[string]bool{"192.0.2.2": false, "2001:db8:3::2": false, "192.0.2.3": false, "192.0.2.4": true, "2001:db8:4::1": true} {
		if held(src) != want {
			t.Errorf("%s: held %v", src, !want)
		}
	}
	l.advanceClock(l.model.hz)
	must(t, l.shield.HoldAlive(leaseEnd, leaseEnd))
	if held("192.0.2.4") {
		t.Fatal("held a second time")
	}
	must(t, l.shield.Forget(netip.MustParseAddr("192.0.2.4")))
	must(t, l.shield.Forget(netip.MustParseAddr("192.0.2.99"))) // an unknown source is not an error
	if !held("192.0.2.4") {
		t.Error("a forgotten source was not held")
	}
	l.advanceClock(24 * 3600 * l.model.hz)
	must(t, l.shield.HoldAlive(leaseEnd, leaseEnd))
	if !held("192.0.2.2") {
		t.Error("a source last seen a day ago was not held")
	}
}

// A source that is held while the tables grow stays held and passes after its delay. The agent can still release or
// block it.
func TestFirstSYNDelaySurvivesTableGrowth(t *testing.T) {
	l := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, nil).onlyProgram("xdp")
	l.renewHoldLease(t, 5*time.Second)
	const waits, released, blocked = "192.0.2.1", "192.0.2.2", "192.0.2.3"
	for _, a := range []string{waits, released, blocked} {
		l.expect(t, DropHeld, synPacket(a))
	}
	must(t, l.shield.growTable(true, 0))
	l.progs["xdp"] = xdpProgram(l.shield)
	l.expect(t, DropHeld, synPacket(waits))
	must(t, l.shield.Release(netip.MustParseAddr(released)))
	l.model.seen[clientPrefix(netip.MustParseAddr(released))] = seenModel{l.model.now, 0}
	l.expect(t, PassNotBlocked, synPacket(released))
	must(t, l.shield.Set(netip.MustParsePrefix(blocked+"/32"), ScopeAll, futureTime))
	l.ref.rules = append(l.ref.rules, rule(blocked+"/32", ScopeAll, futureTime))
	l.advanceClock(l.model.hz)
	l.expect(t, DropExact, synPacket(blocked))
	l.expect(t, PassNotBlocked, synPacket(waits))
}

// The reported end of the delay is correct even if the agent reads the event late.
func TestHeldSYNReportsEndOfDelay(t *testing.T) {
	l := newAdmissionFixture(t, Options{Hold: true}, nil).onlyProgram("xdp")
	l.advanceClock(1<<32 - l.model.now&(1<<32-1) - l.model.hz/2) // makes the low 32 bits of jiffies wrap during the test
	l.renewHoldLease(t, 5*time.Second)
	l.expect(t, DropHeld, synPacket("192.0.2.1"))
	l.advanceClock(2 * l.model.hz)
	ctx, cancel := context.WithCancel(t.Context())
	got := make(chan HeldSYN, 1)
	done := make(chan error, 1)
	go func() { done <- l.shield.FirstSeen(ctx, func(f HeldSYN) { got <- f }) }()
	f := <-got
	if late := time.Since(f.Until); f.Source.String() != "192.0.2.1" || late < 1090*time.Millisecond {
		t.Errorf("%v, %s ago", f, late)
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
	l := newAdmissionFixture(t, Options{Hold: true, HoldBudget: maxSYNRate}, nil).onlyProgram("xdp")
	prog := l.progs["xdp"]
	pkt := synPacket("10.0.0.1")
	at := 14 + 12
	one := func(i uint32) {
		binary.BigEndian.PutUint32(pkt[at:], i)
		if _, _, err := prog.Test(pkt); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	var reported, sent atomic.Int64
	done := make(chan error, 1)
	go func() { done <- l.shield.FirstSeen(ctx, func(HeldSYN) { reported.Add(1) }) }()
	hour := 3600 * l.model.hz
	const legitimate = 1000
	holds := func(base uint32, n int) {
		if !testenv.Long.IsMet() && n > legitimate {
			flood := make([]netip.Addr, n)
			for i := range flood {
				flood[i] = netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, base+uint32(i))))
			}
			must(t, l.shield.MarkSeen(flood))
			return
		}
		for i := range n {
			if i%1000 == 0 {
				eventually(t, "the ring buffer is drained", func() bool { return reported.Load() == sent.Load() })
				l.advanceClock(l.model.hz / 100)
				must(t, l.shield.HoldAlive(time.Now().Add(time.Minute), time.Time{}))
			}
			one(base + uint32(i))
			sent.Add(1)
		}
	}
	holds(10<<24, maxSeenSources) // fills the map with sources from earlier days
	l.advanceClock(30 * hour)
	holds(11<<24, legitimate)
	l.advanceClock(hour)
	var known []netip.Addr
	for i := range KnownSources {
		known = append(known, netip.AddrFrom4([4]byte{12, byte(i >> 16), byte(i >> 8), byte(i)}))
	}
	must(t, l.shield.MarkSeen(known))
	holds(13<<24, DailyHolds)
	for i := range 20 {
		l.advanceClock(hour)
		holds(14<<24+uint32(i)<<16, DailyHolds/20)
	}
	l.advanceClock(hour)
	lost := 0
	for i := range legitimate {
		key := sourceKey(netip.AddrFrom4([4]byte{11, 0, byte(i >> 8), byte(i)}))
		var v shieldSeenValue
		if l.shield.tables.gen.maps[shieldMapSeen].Lookup(&key, &v) != nil {
			lost++
		}
	}
	if lost > 0 {
		t.Errorf("%d of %d sources were evicted within a day", lost, legitimate)
	}
	for _, a := range known {
		key := sourceKey(a)
		var v shieldSeenValue
		if l.shield.tables.gen.maps[shieldMapSeen].Lookup(&key, &v) != nil {
			lost++
		}
	}
	if lost > 0 {
		t.Errorf("%d known sources were evicted within a day", lost)
	}
	cancel()
	must(t, <-done)
}
