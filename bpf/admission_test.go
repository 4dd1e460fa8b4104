package bpf

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const tcpSYN, tcpACK, tcpRST, tcpFIN = 2, 16, 4, 1

// admissionModel is the reference model for rate limits and the first-SYN delay. It counts tokens explicitly, whereas
// the BPF program stores one timestamp per bucket. Tokens are scaled by hz, so that each jiffy adds a whole number.
type admissionModel struct {
	hz, now       uint64 // jiffies per second, and the current time in jiffies
	source, total bucketModel
	sources       map[netip.Prefix]*bucketModel
	allowed       []netip.Prefix
	flood         floodModel

	hold        bool
	leaseExpiry uint64
	budget      bucketModel
	seen        map[netip.Prefix]seenModel
	reported    []netip.Addr
}

type bucketModel struct {
	rate, burst, tokens, lastRefill uint64
}

type seenModel struct{ last, until uint64 }

func (b *bucketModel) refill(hz, now uint64) {
	b.tokens = min(b.burst*hz, b.tokens+(now-b.lastRefill)*b.rate)
	b.lastRefill = now
}

func (b *bucketModel) hasToken(hz, now uint64) bool {
	b.refill(hz, now)
	return b.rate == 0 || b.tokens >= hz
}

func (b *bucketModel) consumeToken(hz uint64) {
	if b.rate > 0 {
		b.tokens -= hz
	}
}

func clientPrefix(a netip.Addr) netip.Prefix {
	bits := 32
	if a.Is6() {
		bits = 64
	}
	return netip.PrefixFrom(a, bits).Masked()
}

func (m *admissionModel) admit(src netip.Addr, scope uint8, pass Reason) Reason {
	if m == nil {
		return pass
	}
	for _, p := range m.allowed {
		if p.Contains(src) {
			return pass
		}
	}
	key := clientPrefix(src)
	if m.flood.shouldDrop(key, scope, m.now, m.hz) {
		return DropStranger
	}
	if !m.total.hasToken(m.hz, m.now) {
		return DropLimitedTotal
	}
	b := m.sources[key]
	if b == nil {
		fresh := m.source
		fresh.tokens = fresh.burst * m.hz
		fresh.lastRefill = m.now
		b = &fresh
		m.sources[key] = b
	}
	if !b.hasToken(m.hz, m.now) {
		return DropLimitedSource
	}
	b.consumeToken(m.hz)
	m.total.consumeToken(m.hz)
	if !m.hold || m.now >= m.leaseExpiry || scope != ScopeMX {
		return pass
	}
	if s, ok := m.seen[key]; ok && m.now-s.last < 24*3600*m.hz {
		if m.now < s.until {
			return DropHeld
		}
		m.seen[key] = seenModel{m.now, s.until}
		return pass
	}
	if !m.budget.hasToken(m.hz, m.now) {
		return pass
	}
	m.budget.consumeToken(m.hz)
	m.reported = append(m.reported, src)
	m.seen[key] = seenModel{m.now, m.now + m.hz*9/10}
	return DropHeld
}

// freeze fixes the time that the programs use for rate limits and the first-SYN delay.
func (a *admission) freeze(jiffies uint64) { atomic.StoreUint64(&a.kernelState.Frozen, jiffies) }

// admissionFixture is a verdictFixture with a frozen clock. Tests use rates made of the factors 2 and 5, which divide
// any HZ << 20, so that the rates are exact.
type admissionFixture struct {
	*verdictFixture
	model *admissionModel
}

func newAdmissionFixture(t testing.TB, opts Options, rules []Rule) *admissionFixture {
	t.Helper()
	l := newVerdictFixtureWith(t, opts, rules)
	hz := l.shield.jiffies.hz
	m := &admissionModel{
		hz:      hz,
		now:     1 << 33,
		hold:    opts.Hold,
		source:  bucketModel{rate: uint64(opts.SYNPerSource), burst: uint64(SourceBurst * opts.SYNPerSource)},
		total:   bucketModel{rate: uint64(opts.SYNTotal), burst: uint64(TotalBurst * opts.SYNTotal)},
		budget:  bucketModel{rate: uint64(opts.HoldBudget), burst: uint64(opts.HoldBudget)},
		sources: map[netip.Prefix]*bucketModel{},
		seen:    map[netip.Prefix]seenModel{},
	}
	for _, b := range []*bucketModel{&m.total, &m.budget} {
		b.tokens = b.burst * hz
		b.lastRefill = m.now
	}
	l.ref.admit = m
	a := &admissionFixture{l, m}
	a.advanceClock(0)
	return a
}

func (l *admissionFixture) advanceClock(jiffies uint64) {
	l.model.now += jiffies
	l.shield.admission.freeze(l.model.now)
}

func (l *admissionFixture) setAllowlist(t testing.TB, list ...string) {
	t.Helper()
	l.model.allowed = prefixes(list...)
	must(t, l.shield.SetAllowed(l.model.allowed))
}

func (l *admissionFixture) renewHoldLease(t testing.TB, d time.Duration) {
	t.Helper()
	must(t, l.shield.HoldAlive(time.Now().Add(d), time.Now().Add(d)))
	l.model.leaseExpiry = atomic.LoadUint64(&l.shield.admission.kernelState.Alive[0])
}

// onlyProgram removes all programs but one, so that each packet is processed once.
func (l *admissionFixture) onlyProgram(name string) *admissionFixture {
	for other := range l.progs {
		if other != name {
			delete(l.progs, other)
		}
	}
	return l
}

func synPacket(src string) []byte { return frame{src: src, port: 25}.bytes() }

// The burst size is exact, tokens refill at the configured rate, and only SYNs to protected ports consume one.
func TestSourceRateLimitBurstAndRefill(t *testing.T) {
	for _, name := range []string{"xdp", "tc", "ip"} {
		t.Run(name, func(t *testing.T) {
			l := newAdmissionFixture(t, Options{SYNPerSource: 5}, testRules).onlyProgram(name)
			const a, b = "192.0.2.1", "192.0.2.2"
			const a6, same6, b6 = "2001:db8:ffff::1", "2001:db8:ffff::2", "2001:db8:fffe::1"
			for range 25 {
				l.expect(t, PassNotBlocked, synPacket(a))
			}
			for range 3 {
				l.expect(t, DropLimitedSource, synPacket(a))
			}
			// The source's open sessions, its traffic to other ports and other sources are unaffected.
			for _, flags := range []byte{tcpACK, tcpSYN | tcpACK, tcpRST, tcpFIN | tcpACK, 0x18} {
				l.expect(t, PassNotBlocked, frame{src: a, port: 25, flags: flags}.bytes())
			}
			l.expect(t, PassOtherPort, frame{src: a, port: 443}.bytes())
			l.expect(t, DropLimitedSource, frame{src: a, port: 587}.bytes())
			l.expect(t, DropLimitedSource, frame{src: a, port: 25, flags: tcpSYN | 0xc0}.bytes()) // SYN with the ECN flags set
			l.expect(t, PassNotBlocked, synPacket(b))
			// Neither a first fragment that ends before the flags nor a long header chain bypasses the limit.
			tiny := frame{src: a, port: 25, frag: 0x2000}.bytes()[:14+20+8]
			l.expect(t, DropLimitedSource, tiny)
			// In IPv6, a whole /64 counts as one source.
			for i := range 25 {
				l.expect(t, PassNotBlocked, synPacket([]string{a6, same6}[i%2]))
			}
			l.expect(t, DropLimitedSource, synPacket(a6))
			l.expect(t, DropLimitedSource, synPacket(same6))
			var exts []extHeader
			for range 7 {
				exts = append(exts, extHeader{typ: protoDestOpts})
			}
			l.expect(t, DropLimitedSource, frame{src: a6, port: 25, exts: exts}.bytes())
			l.expect(t, PassNotBlocked, synPacket(b6))
			// A fifth of a second refills one token, eight fifths refill eight, and ten seconds refill only the burst
			// size.
			fifth := l.model.hz / 5
			l.advanceClock(fifth - 1)
			l.expect(t, DropLimitedSource, synPacket(a))
			l.advanceClock(1)
			l.expect(t, PassNotBlocked, synPacket(a))
			l.expect(t, DropLimitedSource, synPacket(a))
			l.advanceClock(8 * fifth)
			for range 8 {
				l.expect(t, PassNotBlocked, synPacket(a))
			}
			l.expect(t, DropLimitedSource, synPacket(a))
			l.advanceClock(10 * l.model.hz)
			for range 25 {
				l.expect(t, PassNotBlocked, synPacket(a))
			}
			l.expect(t, DropLimitedSource, synPacket(a))
			// A blocked source is still dropped by the blocklist.
			l.expect(t, DropExact, synPacket("198.18.0.2"))
		})
	}
}

// An IPv4 address and an IPv6 /64 with the same leading bytes are separate sources.
func TestSourceRateLimitSeparatesIPv4AndIPv6(t *testing.T) {
	l := newAdmissionFixture(t, Options{SYNPerSource: 1}, nil).onlyProgram("xdp")
	for range 5 {
		l.expect(t, PassNotBlocked, synPacket("32.1.13.184")) // same bytes as 2001:db8
	}
	l.expect(t, DropLimitedSource, synPacket("32.1.13.184"))
	l.expect(t, PassNotBlocked, synPacket("2001:db8::1"))
}

// A spoofed flood that exhausts the total limit affects only new connections of sources that are not allowlisted.
func TestTotalRateLimitDropsOnlyNewConnections(t *testing.T) {
	l := newAdmissionFixture(t, Options{SYNTotal: 32, SYNPerSource: 4}, nil).onlyProgram("xdp")
	l.setAllowlist(t, "203.0.113.0/24")
	for i := range 32 {
		l.expect(t, PassNotBlocked, synPacket(netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}).String()))
	}
	l.expect(t, DropLimitedTotal, synPacket("198.18.0.0"))
	l.expect(t, DropLimitedTotal, synPacket("192.0.2.1"))
	l.expect(t, PassNotBlocked, frame{src: "192.0.2.1", port: 25, flags: tcpACK}.bytes())
	for range 100 {
		l.expect(t, PassNotBlocked, synPacket("203.0.113.7"))
	}
	// SYNs dropped by the per-source limit do not consume tokens of the total limit.
	l.advanceClock(10 * l.model.hz)
	for range 20 {
		l.expect(t, PassNotBlocked, synPacket("192.0.2.9"))
	}
	for range 50 {
		l.expect(t, DropLimitedSource, synPacket("192.0.2.9"))
	}
	for i := range 12 {
		l.expect(t, PassNotBlocked, synPacket(netip.AddrFrom4([4]byte{198, 18, 1, byte(i)}).String()))
	}
	l.expect(t, DropLimitedTotal, synPacket("198.18.1.200"))
}

// Allowlisted addresses and CIDRs are not rate limited until they are removed from the allowlist.
func TestAllowlistBypassesRateLimit(t *testing.T) {
	l := newAdmissionFixture(t, Options{SYNPerSource: 1}, testRules).onlyProgram("xdp")
	l.setAllowlist(t, "192.0.2.1/32", "203.0.113.0/24", "203.0.113.64/26", "2001:db8:600d::/48", "2001:db8:ffff::7/128")
	limited := func(src string) bool {
		t.Helper()
		n := 0
		for range 8 {
			if l.check(t, synPacket(src)) == DropLimitedSource {
				n++
			}
		}
		if n != 0 && n != 3 {
			t.Errorf("%s: %d of 8 were limited", src, n)
		}
		return n > 0
	}
	for src, want := range map[string]bool{
		"192.0.2.1": false, "192.0.2.2": true, "203.0.113.1": false, "203.0.113.65": false, "203.0.114.1": true,
		"2001:db8:600d:1::1": false, "2001:db8:600e::1": true, "2001:db8:ffff::7": false, "2001:db8:ffff::8": true,
	} {
		if limited(src) != want {
			t.Errorf("%s: limited %v", src, !want)
		}
	}
	l.setAllowlist(t, "203.0.113.64/26")
	for src, want := range map[string]bool{"192.0.2.1": true, "203.0.113.1": true, "203.0.113.65": false} {
		if limited(src) != want {
			t.Errorf("after the change: %s: limited %v", src, !want)
		}
	}
	l.expect(t, DropExact, synPacket("198.18.0.2"))
	wantHint(t, l.shield.SetAllowed(prefixes("203.0.113.0/24", "::ffff:192.0.2.0/120")), "plain IPv4")
	if !errors.Is(func() error { l.shield.Close(); return l.shield.SetAllowed(nil) }(), os.ErrClosed) {
		t.Error("SetAllowed on a closed shield did not return os.ErrClosed")
	}
}

// Random packets at random times must match the reference model, with rate limits, delay and blocklist combined.
func TestAdmissionMatchesModel(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	o := Options{SYNPerSource: 2, SYNTotal: 64, Hold: true, HoldBudget: 8, Exempt: testExempt}
	l := newAdmissionFixture(t, o, testRules)
	l.setAllowlist(t, "192.0.2.1/32", "2001:db8:1::/48")
	ctx, cancel := context.WithCancel(t.Context())
	var reported []netip.Addr
	done := make(chan error, 1)
	events := make(chan netip.Addr, 1<<16)
	go func() { done <- l.shield.FirstSeen(ctx, func(f HeldSYN) { events <- f.Source }) }()
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	seen := map[Reason]int{}
	n := 5000
	if testenv.Long.IsMet() {
		n = 200_000
	}
	for i := 0; i < n && !t.Failed(); i++ {
		switch r.IntN(40) {
		case 0, 1, 2:
			l.advanceClock(r.Uint64N(l.model.hz))
		case 3:
			l.advanceClock(r.Uint64N(10 * l.model.hz))
		case 4:
			l.renewHoldLease(t, 5*time.Second)
		case 5:
			if r.IntN(20) == 0 {
				l.advanceClock(24 * 3600 * l.model.hz)
			}
		}
		pkt := randomPacket(r)
		if r.IntN(2) == 0 {
			pkt = frame{src: testSources[r.IntN(len(testSources))], port: 25, flags: []byte{tcpSYN, tcpACK}[r.IntN(2)]}.bytes()
		}
		seen[l.check(t, pkt)]++
	}
	t.Logf("%d packets: %v", n, seen)
	// Rate limit reasons are not required here, because they occur only by chance. Other tests cover them.
	for _, reason := range []Reason{DropHeld, PassNotBlocked, PassHole, DropExact} {
		if seen[reason] == 0 {
			t.Errorf("no packet had the reason %s", reason)
		}
	}
	for len(reported) < len(l.model.reported) {
		select {
		case a := <-events:
			reported = append(reported, a)
		case <-time.After(time.Minute):
			t.Fatalf("%d of %d held SYNs were reported", len(reported), len(l.model.reported))
		}
	}
	for i, a := range reported {
		if a != l.model.reported[i] {
			t.Fatalf("held SYN %d was reported as %s, want %s", i, a, l.model.reported[i])
		}
	}
	cancel()
	must(t, <-done)
	if len(events) > 0 {
		t.Errorf("%d unexpected SYNs were reported", len(events))
	}
}

// A new source is held once, for 0.9 s, and then passes without delay for a day.
func TestFirstSYNIsDelayedOncePerDay(t *testing.T) {
	l := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, testRules).onlyProgram("xdp")
	l.setAllowlist(t, "203.0.113.0/24")
	hz := l.model.hz
	const a, b = "192.0.2.1", "192.0.2.2"
	// Without the agent's heartbeat, every SYN passes and is not recorded.
	l.expect(t, PassNotBlocked, synPacket(a))
	l.renewHoldLease(t, 5*time.Second)
	l.expect(t, DropHeld, synPacket(a))
	l.expect(t, PassNotBlocked, frame{src: a, port: 25, flags: tcpACK}.bytes())
	l.expect(t, PassOtherPort, frame{src: a, port: 443}.bytes())
	l.expect(t, PassNotBlocked, frame{src: a, port: 587}.bytes()) // submission is not delayed
	l.expect(t, PassNotBlocked, synPacket("203.0.113.1"))
	l.expect(t, DropExact, synPacket("198.18.0.2"))
	l.advanceClock(hz/2 + 1)
	l.expect(t, DropHeld, synPacket(a)) // a second connection within the delay
	l.expect(t, DropHeld, synPacket(b))
	l.expect(t, DropHeld, synPacket("2001:db8:ffff::1"))
	l.expect(t, DropHeld, synPacket("2001:db8:ffff::2")) // same /64 as the previous source
	l.advanceClock(hz * 9 / 10 / 2)
	l.expect(t, PassNotBlocked, synPacket(a)) // retransmission after a second
	l.expect(t, DropHeld, synPacket(b))
	// The agent can end the delay early.
	must(t, l.shield.Release(netip.MustParseAddr(b)))
	l.model.seen[clientPrefix(netip.MustParseAddr(b))] = seenModel{l.model.now, 0}
	l.expect(t, PassNotBlocked, synPacket(b))
	must(t, l.shield.Release(netip.MustParseAddr("192.0.2.99"))) // an unknown source is not an error
	must(t, l.shield.Release(netip.MustParseAddr("2001:db8:ffff::ff")))
	l.model.seen[clientPrefix(netip.MustParseAddr("2001:db8:ffff::"))] = seenModel{l.model.now, 0}
	l.expect(t, PassNotBlocked, synPacket("2001:db8:ffff::1"))
	// A source that connects every hour is not delayed again.
	for range 23 {
		l.advanceClock(hz * 3600)
		l.renewHoldLease(t, 5*time.Second)
		l.expect(t, PassNotBlocked, synPacket(a))
	}
	l.advanceClock(hz * 3600)
	l.renewHoldLease(t, 5*time.Second)
	l.expect(t, PassNotBlocked, synPacket(a)) // last seen an hour ago
	l.expect(t, DropHeld, synPacket(b))       // last seen more than a day ago
	// A block that is added during the delay applies afterwards.
	must(t, l.shield.Set(netip.MustParsePrefix(b+"/32"), ScopeAll, futureTime))
	l.ref.rules = append(l.ref.rules, rule(b+"/32", ScopeAll, futureTime))
	l.advanceClock(hz)
	l.expect(t, DropExact, synPacket(b))
	// When the heartbeat ends, all SYNs pass immediately, including those of held sources.
	l.expect(t, DropHeld, synPacket("192.0.2.3"))
	l.advanceClock(5 * hz)
	l.expect(t, PassNotBlocked, synPacket("192.0.2.4"))
	l.renewHoldLease(t, 5*time.Second)
	l.expect(t, DropHeld, synPacket("192.0.2.5"))
	must(t, l.shield.HoldAlive(time.Time{}, time.Time{}))
	l.model.leaseExpiry = 0
	l.expect(t, PassNotBlocked, synPacket("192.0.2.5"))
	// The heartbeat is capped at ten seconds.
	l.renewHoldLease(t, time.Hour)
	if ahead := l.model.leaseExpiry - l.model.now; ahead < 9*hz || ahead > 10*hz+1 {
		t.Errorf("heartbeat lasts %d jiffies at HZ %d, want ten seconds", ahead, hz)
	}
}

// SYNs pass if they exceed the budget or do not fit into the ring buffer.
func TestFirstSYNIsNotDelayedOverRateLimitOrWithFullRingBuffer(t *testing.T) {
	l := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 1 << 12}, nil).onlyProgram("xdp")
	l.renewHoldLease(t, 10*time.Second)
	addr := func(i int) string { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}).String() }
	// With no reader, the ring buffer fills up before the budget is exhausted. Each event takes 32 bytes.
	ringCapacity := heldSYNRingSize / 32
	held := 0
	for i := range ringCapacity + 100 {
		if got, _ := l.run(t, "xdp", synPacket(addr(i))); got == DropHeld {
			held++
		} else if i < ringCapacity-1 {
			t.Fatalf("%d: %s", i, got)
		}
	}
	if held != ringCapacity && held != ringCapacity-1 {
		t.Errorf("%d SYNs were held, want the ring buffer's capacity of %d", held, ringCapacity)
	}
	if n := atomic.LoadUint64(&l.shield.admission.kernelState.Untold); n != uint64(ringCapacity+100-held) {
		t.Errorf("%d unreported SYNs, want %d", n, ringCapacity+100-held)
	}

	l = newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, nil).onlyProgram("xdp")
	l.renewHoldLease(t, 10*time.Second)
	for i := range 16 {
		l.expect(t, DropHeld, synPacket(addr(i)))
	}
	l.expect(t, PassNotBlocked, synPacket(addr(100)))
	l.expect(t, DropHeld, synPacket(addr(3)))
	l.advanceClock(l.model.hz)
	l.expect(t, PassNotBlocked, synPacket(addr(3)))
	l.expect(t, DropHeld, synPacket(addr(100))) // the source was not recorded earlier, so it is held now

	// A new budget takes effect immediately and carries over to the next generation.
	budget := func(n int) {
		t.Helper()
		must(t, l.shield.SetHoldBudget(n))
		l.model.budget = bucketModel{
			rate:       uint64(n),
			burst:      uint64(n),
			tokens:     uint64(n) * l.model.hz,
			lastRefill: l.model.now,
		}
	}
	l.advanceClock(5 * l.model.hz)
	budget(4)
	for i := range 5 {
		l.expect(t, map[bool]Reason{true: DropHeld, false: PassNotBlocked}[i < 4], synPacket(addr(200+i)))
	}
	must(t, l.shield.growTable(true, 0))
	l.progs["xdp"] = xdpProgram(l.shield)
	l.advanceClock(5 * l.model.hz)
	l.renewHoldLease(t, 10*time.Second)
	budget(32)
	for i := range 33 {
		l.expect(t, map[bool]Reason{true: DropHeld, false: PassNotBlocked}[i < 32], synPacket(addr(300+i)))
	}
	for _, n := range []int{-1, maxSYNRate + 1} {
		if l.shield.SetHoldBudget(n) == nil {
			t.Errorf("a budget of %d was accepted", n)
		}
	}
}

// Seen sources survive a new generation and a restart. Pins from a version or config without that map are accepted.
func TestSeenSourcesSurviveRestart(t *testing.T) {
	o := Options{Hold: true, Pins: testPins(t)}
	s := openTestShield(t, o)
	held := func(s *Shield, src string) bool {
		t.Helper()
		must(t, s.HoldAlive(time.Now().Add(10*time.Second), time.Now().Add(10*time.Second)))
		_, err := s.Counters()
		must(t, err)
		l := &verdictFixture{shield: s, progs: nil}
		l.lastCounters, err = s.Counters()
		must(t, err)
		l.progs = map[string]*ebpf.Program{"xdp": xdpProgram(s)}
		got, _ := l.run(t, "xdp", synPacket(src))
		return got == DropHeld
	}
	s.admission.freeze(1 << 40)
	if !held(s, "192.0.2.1") {
		t.Fatal("the first SYN passed")
	}
	must(t, s.growTable(true, 0))
	s.admission.freeze(1<<40 + s.jiffies.hz)
	if held(s, "192.0.2.1") {
		t.Error("held again in the new generation")
	}
	s.Close()
	s = openTestShield(t, o)
	s.admission.freeze(1<<40 + 2*s.jiffies.hz)
	if held(s, "192.0.2.1") {
		t.Error("held again by the next agent")
	}
	if !held(s, "192.0.2.2") {
		t.Error("the first SYN passed")
	}
	pin := func() string { return s.tables.gen.pinPath(pinName(shieldMapSeen)) }
	s.Close()
	for name, change := range map[string]func(){
		"a pin that is missing": func() { must(t, os.Remove(pin())) },
		"a config without it": func() {
			s := openTestShield(t, Options{Pins: o.Pins})
			s.Close()
		},
	} {
		change()
		s = openTestShield(t, o)
		s.admission.freeze(1<<40 + 3*s.jiffies.hz)
		if !held(s, "192.0.2.1") {
			t.Errorf("%s: the first SYN passed", name)
		}
		if _, err := os.Lstat(pin()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		s.Close()
	}
}

// The allowlist and the token buckets are preserved when the tables grow.
func TestRateLimitStateSurvivesTableGrowth(t *testing.T) {
	l := newAdmissionFixture(t, Options{SYNPerSource: 1}, nil).onlyProgram("xdp")
	l.setAllowlist(t, "203.0.113.7/32")
	for range 5 {
		l.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	}
	must(t, l.shield.growTable(true, 0))
	l.progs["xdp"] = xdpProgram(l.shield)
	for range 6 {
		l.expect(t, PassNotBlocked, synPacket("203.0.113.7"))
	}
	l.expect(t, DropLimitedSource, synPacket("192.0.2.1"))
}

func TestCheckLimitsRejectsInvalidRates(t *testing.T) {
	must(t, CheckLimits(0, 0))
	must(t, CheckLimits(1_000_000, 1_000_000))
	must(t, CheckLimits(5, 0))
	for _, c := range [][2]int{{-1, 0}, {0, -1}, {1_000_001, 0}, {0, 1_000_001}} {
		wantHint(t, CheckLimits(c[0], c[1]), "per second")
	}
	wantHint(t, CheckLimits(6, 5), "raise the total")
	if _, err := Open(Options{SYNPerSource: -1, Log: slog.New(slog.DiscardHandler)}); err == nil {
		t.Error("opened with a negative limit")
	}
	if err := openTestShield(t, Options{}).HoldAlive(time.Now(), time.Now()); err == nil {
		t.Error("HoldAlive succeeded without Options.Hold")
	}
}

// With rate limits and the delay disabled, all SYNs pass and the related maps have the minimum size.
func TestDisabledRateLimitsPassAllSYNs(t *testing.T) {
	l := newVerdictFixture(t, nil)
	for range 100 {
		l.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	}
	for _, name := range []string{shieldMapBuckets, shieldMapSeen} {
		if n := l.shield.tables.gen.maps[name].MaxEntries(); n != 1 {
			t.Errorf("%s has capacity %d, want 1", name, n)
		}
	}
}
