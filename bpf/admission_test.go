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

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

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

	// Apply the rate limits.
	if !m.total.hasToken(m.hz, m.now) {
		return DropLimitedTotal
	}
	bucket := m.sources[key]
	if bucket == nil {
		fresh := m.source
		fresh.tokens = fresh.burst * m.hz
		fresh.lastRefill = m.now
		bucket = &fresh
		m.sources[key] = bucket
	}
	if !bucket.hasToken(m.hz, m.now) {
		return DropLimitedSource
	}
	bucket.consumeToken(m.hz)
	m.total.consumeToken(m.hz)

	// Apply the delay of the first SYN.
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
	filter := newVerdictFixtureWith(t, opts, rules)
	hz := filter.shield.jiffies.hz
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

	filter.ref.admit = m
	a := &admissionFixture{filter, m}
	a.advanceClock(0)
	return a
}

func (f *admissionFixture) advanceClock(jiffies uint64) {
	f.model.now += jiffies
	f.shield.admission.freeze(f.model.now)
}

func (f *admissionFixture) setAllowlist(t testing.TB, list ...string) {
	t.Helper()
	f.model.allowed = prefixes(list...)
	must(t, f.shield.SetAllowed(f.model.allowed))
}

func (f *admissionFixture) renewHoldLease(t testing.TB, d time.Duration) {
	t.Helper()
	must(t, f.shield.HoldAlive(time.Now().Add(d), time.Now().Add(d)))
	f.model.leaseExpiry = atomic.LoadUint64(&f.shield.admission.kernelState.Alive[0])
}

// onlyProgram removes all programs but one, so that each packet is processed once.
func (f *admissionFixture) onlyProgram(name string) *admissionFixture {
	for other := range f.progs {
		if other != name {
			delete(f.progs, other)
		}
	}
	return f
}

// The burst size is exact, tokens refill at the configured rate, and only SYNs to protected ports consume one.
func TestSourceRateLimitBurstAndRefill(t *testing.T) {
	for _, name := range []string{"xdp", "tc", "ip"} {
		t.Run(name, func(t *testing.T) {
			filter := newAdmissionFixture(t, Options{SYNPerSource: 5}, testRules).onlyProgram(name)
			const a, b = "192.0.2.1", "192.0.2.2"
			const a6, same6, b6 = "2001:db8:ffff::1", "2001:db8:ffff::2", "2001:db8:fffe::1"

			for range 25 {
				filter.expect(t, PassNotBlocked, synPacket(a))
			}
			for range 3 {
				filter.expect(t, DropLimitedSource, synPacket(a))
			}

			// The source's open sessions, its traffic to other ports and other sources are unaffected.
			for _, flags := range []byte{tcpACK, tcpSYN | tcpACK, tcpRST, tcpFIN | tcpACK, 0x18} {
				filter.expect(t, PassNotBlocked, frame{src: a, port: 25, flags: flags}.bytes())
			}
			filter.expect(t, PassOtherPort, frame{src: a, port: 443}.bytes())
			filter.expect(t, DropLimitedSource, frame{src: a, port: 587}.bytes())
			const ecnFlags = 0xc0
			filter.expect(t, DropLimitedSource, frame{src: a, port: 25, flags: tcpSYN | ecnFlags}.bytes())
			filter.expect(t, PassNotBlocked, synPacket(b))

			// Neither a first fragment that ends before the flags nor a long header chain bypasses the limit.
			tiny := frame{src: a, port: 25, frag: 0x2000}.bytes()[:14+20+8]
			filter.expect(t, DropLimitedSource, tiny)

			// In IPv6, a whole /64 counts as one source.
			for i := range 25 {
				filter.expect(t, PassNotBlocked, synPacket([]string{a6, same6}[i%2]))
			}
			filter.expect(t, DropLimitedSource, synPacket(a6))
			filter.expect(t, DropLimitedSource, synPacket(same6))
			filter.expect(t, DropLimitedSource, frame{src: a6, port: 25, exts: destOptions(7)}.bytes())
			filter.expect(t, PassNotBlocked, synPacket(b6))

			// A fifth of a second refills one token, eight fifths refill eight, and ten seconds refill only the burst
			// size.
			fifth := filter.model.hz / 5
			filter.advanceClock(fifth - 1)
			filter.expect(t, DropLimitedSource, synPacket(a))
			filter.advanceClock(1)
			filter.expect(t, PassNotBlocked, synPacket(a))
			filter.expect(t, DropLimitedSource, synPacket(a))

			filter.advanceClock(8 * fifth)
			for range 8 {
				filter.expect(t, PassNotBlocked, synPacket(a))
			}
			filter.expect(t, DropLimitedSource, synPacket(a))
			filter.advanceClock(10 * filter.model.hz)
			for range 25 {
				filter.expect(t, PassNotBlocked, synPacket(a))
			}
			filter.expect(t, DropLimitedSource, synPacket(a))

			// A blocked source is still dropped by the blocklist.
			filter.expect(t, DropExact, synPacket("198.18.0.2"))
		})
	}
}

// An IPv4 address and an IPv6 /64 with the same leading bytes are separate sources.
func TestSourceRateLimitSeparatesIPv4AndIPv6(t *testing.T) {
	filter := newAdmissionFixture(t, Options{SYNPerSource: 1}, nil).onlyProgram("xdp")
	for range 5 {
		filter.expect(t, PassNotBlocked, synPacket("32.1.13.184")) // same bytes as 2001:db8
	}
	filter.expect(t, DropLimitedSource, synPacket("32.1.13.184"))
	filter.expect(t, PassNotBlocked, synPacket("2001:db8::1"))
}

// A spoofed flood that exhausts the total limit affects only new connections of sources that are not allowlisted.
func TestTotalRateLimitDropsOnlyNewConnections(t *testing.T) {
	filter := newAdmissionFixture(t, Options{SYNTotal: 32, SYNPerSource: 4}, nil).onlyProgram("xdp")
	filter.setAllowlist(t, "203.0.113.0/24")

	for i := range 32 {
		filter.expect(t, PassNotBlocked, synPacket(netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}).String()))
	}
	filter.expect(t, DropLimitedTotal, synPacket("198.18.0.0"))
	filter.expect(t, DropLimitedTotal, synPacket("192.0.2.1"))
	filter.expect(t, PassNotBlocked, frame{src: "192.0.2.1", port: 25, flags: tcpACK}.bytes())

	for range 100 {
		filter.expect(t, PassNotBlocked, synPacket("203.0.113.7"))
	}

	// SYNs dropped by the per-source limit do not consume tokens of the total limit.
	filter.advanceClock(10 * filter.model.hz)
	for range 20 {
		filter.expect(t, PassNotBlocked, synPacket("192.0.2.9"))
	}
	for range 50 {
		filter.expect(t, DropLimitedSource, synPacket("192.0.2.9"))
	}
	for i := range 12 {
		filter.expect(t, PassNotBlocked, synPacket(netip.AddrFrom4([4]byte{198, 18, 1, byte(i)}).String()))
	}
	filter.expect(t, DropLimitedTotal, synPacket("198.18.1.200"))
}

// Allowlisted addresses and CIDRs are not rate limited until they are removed from the allowlist.
func TestAllowlistBypassesRateLimit(t *testing.T) {
	filter := newAdmissionFixture(t, Options{SYNPerSource: 1}, testRules).onlyProgram("xdp")
	filter.setAllowlist(t,
		"192.0.2.1/32", "203.0.113.0/24", "203.0.113.64/26", "2001:db8:600d::/48", "2001:db8:ffff::7/128")

	limited := func(src string) bool {
		t.Helper()
		n := 0
		for range 8 {
			if filter.check(t, synPacket(src)) == DropLimitedSource {
				n++
			}
		}
		if n != 0 && n != 3 {
			t.Errorf("%s: %d of 8 SYNs were limited, want 0 or 3", src, n)
		}
		return n > 0
	}

	for src, want := range map[string]bool{
		"192.0.2.1": false, "192.0.2.2": true, "203.0.113.1": false, "203.0.113.65": false, "203.0.114.1": true,
		"2001:db8:600d:1::1": false, "2001:db8:600e::1": true, "2001:db8:ffff::7": false, "2001:db8:ffff::8": true,
	} {
		if got := limited(src); got != want {
			t.Errorf("%s is rate limited: %t, want %t", src, got, want)
		}
	}

	filter.setAllowlist(t, "203.0.113.64/26")
	for src, want := range map[string]bool{"192.0.2.1": true, "203.0.113.1": true, "203.0.113.65": false} {
		if got := limited(src); got != want {
			t.Errorf("after the change, %s is rate limited: %t, want %t", src, got, want)
		}
	}

	filter.expect(t, DropExact, synPacket("198.18.0.2"))
	wantHint(t, filter.shield.SetAllowed(prefixes("203.0.113.0/24", "::ffff:192.0.2.0/120")), "plain IPv4")

	filter.shield.Close()
	if err := filter.shield.SetAllowed(nil); !errors.Is(err, os.ErrClosed) {
		t.Errorf("SetAllowed on a closed shield: %v, want os.ErrClosed", err)
	}
}

// randomMailPacket returns either a valid SYN or ACK to port 25, or any random packet.
func randomMailPacket(r *rand.Rand) []byte {
	if r.IntN(2) == 0 {
		return randomPacket(r)
	}
	flags := []byte{tcpSYN, tcpACK}[r.IntN(2)]
	return frame{src: testSources[r.IntN(len(testSources))], port: 25, flags: flags}.bytes()
}

// Random packets at random times must match the reference model, with rate limits, delay and blocklist combined.
func TestAdmissionMatchesModel(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	opts := Options{SYNPerSource: 2, SYNTotal: 64, Hold: true, HoldBudget: 8, Exempt: testExempt}
	filter := newAdmissionFixture(t, opts, testRules)
	filter.setAllowlist(t, "192.0.2.1/32", "2001:db8:1::/48")

	ctx, cancel := context.WithCancel(t.Context())
	var reported []netip.Addr
	done := make(chan error, 1)
	events := make(chan netip.Addr, 1<<16)
	go func() { done <- filter.shield.FirstSeen(ctx, func(f HeldSYN) { events <- f.Source }) }()

	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	seen := map[Reason]int{}
	n := 5000
	if testenv.Long.IsMet() {
		n = 200_000
	}
	for i := 0; i < n && !t.Failed(); i++ {
		switch r.IntN(40) {
		case 0, 1, 2:
			filter.advanceClock(r.Uint64N(filter.model.hz))
		case 3:
			filter.advanceClock(r.Uint64N(10 * filter.model.hz))
		case 4:
			filter.renewHoldLease(t, 5*time.Second)
		case 5:
			if r.IntN(20) == 0 {
				filter.advanceClock(24 * 3600 * filter.model.hz)
			}
		}

		seen[filter.check(t, randomMailPacket(r))]++
	}
	t.Logf("%d packets: %v", n, seen)

	// Rate limit reasons are not required here, because they occur only by chance. Other tests cover them.
	for _, reason := range []Reason{DropHeld, PassNotBlocked, PassHole, DropExact} {
		if seen[reason] == 0 {
			t.Errorf("no packet had the reason %s", reason)
		}
	}

	for len(reported) < len(filter.model.reported) {
		select {
		case a := <-events:
			reported = append(reported, a)
		case <-time.After(time.Minute):
			t.Fatalf("%d of %d held SYNs were reported", len(reported), len(filter.model.reported))
		}
	}
	for i, a := range reported {
		if a != filter.model.reported[i] {
			t.Fatalf("held SYN %d was reported as %s, want %s", i, a, filter.model.reported[i])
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
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, testRules).onlyProgram("xdp")
	filter.setAllowlist(t, "203.0.113.0/24")
	hz := filter.model.hz
	const a, b = "192.0.2.1", "192.0.2.2"

	// Without the agent's heartbeat, every SYN passes and is not recorded.
	filter.expect(t, PassNotBlocked, synPacket(a))
	filter.renewHoldLease(t, 5*time.Second)
	filter.expect(t, DropHeld, synPacket(a))
	filter.expect(t, PassNotBlocked, frame{src: a, port: 25, flags: tcpACK}.bytes())
	filter.expect(t, PassOtherPort, frame{src: a, port: 443}.bytes())
	filter.expect(t, PassNotBlocked, frame{src: a, port: 587}.bytes()) // submission is not delayed
	filter.expect(t, PassNotBlocked, synPacket("203.0.113.1"))
	filter.expect(t, DropExact, synPacket("198.18.0.2"))

	filter.advanceClock(hz/2 + 1)
	filter.expect(t, DropHeld, synPacket(a)) // a second connection within the delay
	filter.expect(t, DropHeld, synPacket(b))
	filter.expect(t, DropHeld, synPacket("2001:db8:ffff::1"))
	filter.expect(t, DropHeld, synPacket("2001:db8:ffff::2")) // same /64 as the previous source
	filter.advanceClock(hz * 9 / 10 / 2)
	filter.expect(t, PassNotBlocked, synPacket(a)) // retransmission after a second
	filter.expect(t, DropHeld, synPacket(b))

	// The agent can end the delay early.
	must(t, filter.shield.Release(netip.MustParseAddr(b)))
	filter.model.seen[clientPrefix(netip.MustParseAddr(b))] = seenModel{filter.model.now, 0}
	filter.expect(t, PassNotBlocked, synPacket(b))
	must(t, filter.shield.Release(netip.MustParseAddr("192.0.2.99"))) // an unknown source is not an error
	must(t, filter.shield.Release(netip.MustParseAddr("2001:db8:ffff::ff")))
	filter.model.seen[clientPrefix(netip.MustParseAddr("2001:db8:ffff::"))] = seenModel{filter.model.now, 0}
	filter.expect(t, PassNotBlocked, synPacket("2001:db8:ffff::1"))

	// A source that connects every hour is not delayed again.
	for range 23 {
		filter.advanceClock(hz * 3600)
		filter.renewHoldLease(t, 5*time.Second)
		filter.expect(t, PassNotBlocked, synPacket(a))
	}
	filter.advanceClock(hz * 3600)
	filter.renewHoldLease(t, 5*time.Second)
	filter.expect(t, PassNotBlocked, synPacket(a)) // last seen an hour ago
	filter.expect(t, DropHeld, synPacket(b))       // last seen more than a day ago

	// A block that is added during the delay applies afterwards.
	must(t, filter.shield.Set(netip.MustParsePrefix(b+"/32"), ScopeAll, futureTime))
	filter.ref.rules = append(filter.ref.rules, rule(b+"/32", ScopeAll, futureTime))
	filter.advanceClock(hz)
	filter.expect(t, DropExact, synPacket(b))

	// When the heartbeat ends, all SYNs pass immediately, including those of held sources.
	filter.expect(t, DropHeld, synPacket("192.0.2.3"))
	filter.advanceClock(5 * hz)
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.4"))
	filter.renewHoldLease(t, 5*time.Second)
	filter.expect(t, DropHeld, synPacket("192.0.2.5"))
	must(t, filter.shield.HoldAlive(time.Time{}, time.Time{}))
	filter.model.leaseExpiry = 0
	filter.expect(t, PassNotBlocked, synPacket("192.0.2.5"))

	// The heartbeat is capped at ten seconds.
	filter.renewHoldLease(t, time.Hour)
	if ahead := filter.model.leaseExpiry - filter.model.now; ahead < 9*hz || ahead > 10*hz+1 {
		t.Errorf("heartbeat lasts %d jiffies at HZ %d, want ten seconds", ahead, hz)
	}
}

// SYNs pass if they exceed the budget or do not fit into the ring buffer.
func TestFirstSYNIsNotDelayedOverRateLimitOrWithFullRingBuffer(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 1 << 12}, nil).onlyProgram("xdp")
	filter.renewHoldLease(t, 10*time.Second)

	addr := func(i int) string { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}).String() }
	// With no reader, the ring buffer fills up before the budget is exhausted. Each event takes 32 bytes.
	ringCapacity := heldSYNRingSize / 32
	held := 0
	for i := range ringCapacity + 100 {
		if got, _ := filter.run(t, "xdp", synPacket(addr(i))); got == DropHeld {
			held++
		} else if i < ringCapacity-1 {
			t.Fatalf("SYN %d: got %s, want %s", i, got, DropHeld)
		}
	}

	if held != ringCapacity && held != ringCapacity-1 {
		t.Errorf("%d SYNs were held, want the ring buffer's capacity of %d", held, ringCapacity)
	}
	if n := filter.shield.UnreportedSYNs(); n != uint64(ringCapacity+100-held) {
		t.Errorf("%d unreported SYNs, want %d", n, ringCapacity+100-held)
	}

	// With a small budget, the budget is exhausted first.
	filter = newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, nil).onlyProgram("xdp")
	filter.renewHoldLease(t, 10*time.Second)
	for i := range 16 {
		filter.expect(t, DropHeld, synPacket(addr(i)))
	}
	filter.expect(t, PassNotBlocked, synPacket(addr(100)))
	filter.expect(t, DropHeld, synPacket(addr(3)))

	filter.advanceClock(filter.model.hz)
	filter.expect(t, PassNotBlocked, synPacket(addr(3)))
	filter.expect(t, DropHeld, synPacket(addr(100))) // the source was not recorded earlier, so it is held now

	// A new budget takes effect immediately and carries over to the next generation.
	budget := func(n int) {
		t.Helper()
		must(t, filter.shield.SetHoldBudget(n))
		filter.model.budget = bucketModel{
			rate:       uint64(n),
			burst:      uint64(n),
			tokens:     uint64(n) * filter.model.hz,
			lastRefill: filter.model.now,
		}
	}

	filter.advanceClock(5 * filter.model.hz)
	budget(4)
	for i := range 4 {
		filter.expect(t, DropHeld, synPacket(addr(200+i)))
	}
	filter.expect(t, PassNotBlocked, synPacket(addr(204)))

	must(t, filter.shield.growTable(true, 0))
	filter.progs["xdp"] = xdpProgram(filter.shield)
	filter.advanceClock(5 * filter.model.hz)
	filter.renewHoldLease(t, 10*time.Second)
	budget(32)
	for i := range 32 {
		filter.expect(t, DropHeld, synPacket(addr(300+i)))
	}
	filter.expect(t, PassNotBlocked, synPacket(addr(332)))

	for _, n := range []int{-1, maxSYNRate + 1} {
		if filter.shield.SetHoldBudget(n) == nil {
			t.Errorf("SetHoldBudget(%d) succeeded, want an error", n)
		}
	}
}

// Seen sources survive a new generation and a restart. Pins from a version or config without that map are accepted.
func TestSeenSourcesSurviveRestart(t *testing.T) {
	opts := Options{Hold: true, Pins: testPins(t)}
	s := openTestShield(t, opts)
	held := func(s *Shield, src string) bool {
		t.Helper()
		must(t, s.HoldAlive(time.Now().Add(10*time.Second), time.Now().Add(10*time.Second)))
		got, _ := fixtureFor(t, s).run(t, "xdp", synPacket(src))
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
	s = openTestShield(t, opts)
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
			s := openTestShield(t, Options{Pins: opts.Pins})
			s.Close()
		},
	} {
		change()
		s = openTestShield(t, opts)
		s.admission.freeze(1<<40 + 3*s.jiffies.hz)
		if !held(s, "192.0.2.1") {
			t.Errorf("%s: the first SYN passed", name)
		}
		if _, err := os.Lstat(pin()); err != nil {
			t.Errorf("%s: the map is not pinned again: %v", name, err)
		}
		s.Close()
	}
}

// The allowlist and the token buckets are preserved when the tables grow.
func TestRateLimitStateSurvivesTableGrowth(t *testing.T) {
	filter := newAdmissionFixture(t, Options{SYNPerSource: 1}, nil).onlyProgram("xdp")
	filter.setAllowlist(t, "203.0.113.7/32")
	for range 5 {
		filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	}
	must(t, filter.shield.growTable(true, 0))
	filter.progs["xdp"] = xdpProgram(filter.shield)
	for range 6 {
		filter.expect(t, PassNotBlocked, synPacket("203.0.113.7"))
	}
	filter.expect(t, DropLimitedSource, synPacket("192.0.2.1"))
}

func TestCheckLimitsRejectsInvalidRates(t *testing.T) {
	must(t, CheckLimits(0, 0))
	must(t, CheckLimits(1_000_000, 1_000_000))
	must(t, CheckLimits(5, 0))
	for _, rates := range [][2]int{{-1, 0}, {0, -1}, {1_000_001, 0}, {0, 1_000_001}} {
		wantHint(t, CheckLimits(rates[0], rates[1]), "per second")
	}

	wantHint(t, CheckLimits(6, 5), "raise the total")
	if _, err := Open(Options{SYNPerSource: -1, Log: slog.New(slog.DiscardHandler)}); err == nil {
		t.Error("Open succeeded with a negative limit, want an error")
	}
	if err := openTestShield(t, Options{}).HoldAlive(time.Now(), time.Now()); err == nil {
		t.Error("HoldAlive succeeded without Options.Hold")
	}
}

// With rate limits and the delay disabled, all SYNs pass and the related maps have the minimum size.
func TestDisabledRateLimitsPassAllSYNs(t *testing.T) {
	filter := newVerdictFixture(t, nil)
	for range 100 {
		filter.expect(t, PassNotBlocked, synPacket("192.0.2.1"))
	}
	for _, name := range []string{shieldMapBuckets, shieldMapSeen} {
		if n := filter.shield.tables.gen.maps[name].MaxEntries(); n != 1 {
			t.Errorf("%s has capacity %d, want 1", name, n)
		}
	}
}
