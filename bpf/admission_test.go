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

// bucketModel is a token bucket. A rate of 0 means no limit.
type bucketModel struct {
	rate, burst, tokens, lastRefill uint64
}

// seenModel holds the times, in jiffies, at which a source was last seen and at which its delay ends.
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

// clientPrefix returns the prefix that counts as one source: a /32 or a /64.
func clientPrefix(a netip.Addr) netip.Prefix {
	bits := 32
	if a.Is6() {
		bits = 64
	}
	return netip.PrefixFrom(a, bits).Masked()
}

// admit returns the reason for which a SYN is dropped, or else pass. A nil model admits everything.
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
	day := 24 * 3600 * m.hz
	if s, ok := m.seen[key]; ok && m.now-s.last < day {
		if m.now < s.until {
			return DropHeld
		}
		m.seen[key] = seenModel{last: m.now, until: s.until}
		return pass
	}

	if !m.budget.hasToken(m.hz, m.now) {
		return pass
	}
	m.budget.consumeToken(m.hz)
	m.reported = append(m.reported, src)
	delay := m.hz * 9 / 10 // 0.9 s
	m.seen[key] = seenModel{last: m.now, until: m.now + delay}
	return DropHeld
}

// frozenJiffies is an arbitrary time at which tests freeze the clock.
const frozenJiffies = 1 << 40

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
	a.advanceJiffies(0) // freezes the clock
	return a
}

func (f *admissionFixture) advanceJiffies(jiffies uint64) {
	f.model.now += jiffies
	f.shield.admission.freeze(f.model.now)
}

// advanceClock advances the clock of the shield and of the model by d, rounded down to a jiffy.
func (f *admissionFixture) advanceClock(d time.Duration) {
	f.advanceJiffies(mulDiv(uint64(d), f.model.hz, uint64(time.Second)))
}

// releaseHeld ends the delay of a source, in both the shield and the model.
func (f *admissionFixture) releaseHeld(t testing.TB, src string) {
	t.Helper()
	addr := netip.MustParseAddr(src)
	must(t, f.shield.Release(addr))
	f.model.seen[clientPrefix(addr)] = seenModel{last: f.model.now}
}

// blockAddr blocks an IPv4 address, in both the shield and the model.
func (f *admissionFixture) blockAddr(t testing.TB, src string) {
	t.Helper()
	block := rule(src+"/32", ScopeAll, futureTime)
	must(t, f.shield.Set(block.Prefix, block.Scope, block.Until))
	f.ref.rules = append(f.ref.rules, block)
}

// setHoldBudget sets the number of sources that may be held per second, in both the shield and the model.
func (f *admissionFixture) setHoldBudget(t testing.TB, perSecond int) {
	t.Helper()
	must(t, f.shield.SetHoldBudget(perSecond))
	n := uint64(perSecond)
	f.model.budget = bucketModel{rate: n, burst: n, tokens: n * f.model.hz, lastRefill: f.model.now}
}

// forceNewGeneration replaces the maps and programs, as when a table grows, and uses the new XDP program.
func (f *admissionFixture) forceNewGeneration(t testing.TB) {
	t.Helper()
	forceNewGeneration(t, f.shield)
	f.progs["xdp"] = xdpProgram(f.shield)
}

func (f *admissionFixture) setAllowlist(t testing.TB, list ...string) {
	t.Helper()
	f.model.allowed = prefixes(list...)
	must(t, f.shield.SetAllowed(f.model.allowed))
}

// renewHoldLease sends the agent's heartbeat, which enables the first-SYN delay for d.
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
	t.Parallel()
	for _, name := range allPrograms {
		t.Run(name, func(t *testing.T) {
			const perSecond = 5
			const burst = SourceBurst * perSecond
			filter := newAdmissionFixture(t, Options{SYNPerSource: perSecond}, testRules).onlyProgram(name)
			const a, b = "192.0.2.1", "192.0.2.2"
			const a6, same6, b6 = "2001:db8:ffff::1", "2001:db8:ffff::2", "2001:db8:fffe::1"

			for range burst {
				filter.wantVerdict(t, PassNotBlocked, synPacket(a))
			}
			for range 3 {
				filter.wantVerdict(t, DropLimitedSource, synPacket(a))
			}

			// The source's open sessions, its traffic to other ports and other sources are unaffected.
			for _, flags := range []byte{tcpACK, tcpSYN | tcpACK, tcpRST, tcpFIN | tcpACK, tcpPSH | tcpACK} {
				filter.wantVerdict(t, PassNotBlocked, frame{src: a, port: 25, flags: flags}.bytes())
			}
			filter.wantVerdict(t, PassOtherPort, frame{src: a, port: 443}.bytes())
			filter.wantVerdict(t, DropLimitedSource, frame{src: a, port: 587}.bytes())
			filter.wantVerdict(t, DropLimitedSource, frame{src: a, port: 25, flags: tcpSYN | tcpECE | tcpCWR}.bytes())
			filter.wantVerdict(t, PassNotBlocked, synPacket(b))

			// Neither a first fragment that ends before the flags nor a long header chain bypasses the limit.
			fragment := frame{src: a, port: 25, frag: moreFragments}.bytes()
			filter.wantVerdict(t, DropLimitedSource, fragment[:ethHeaderLen+ipv4HeaderLen+8])

			// In IPv6, a whole /64 counts as one source.
			for i := range burst {
				filter.wantVerdict(t, PassNotBlocked, synPacket([]string{a6, same6}[i%2]))
			}
			filter.wantVerdict(t, DropLimitedSource, synPacket(a6))
			filter.wantVerdict(t, DropLimitedSource, synPacket(same6))
			longChain := frame{src: a6, port: 25, exts: destOptions(maxExtHeaders + 1)}
			filter.wantVerdict(t, DropLimitedSource, longChain.bytes())
			filter.wantVerdict(t, PassNotBlocked, synPacket(b6))

			// One token is added every fifth of a second, and not a jiffy earlier.
			jiffiesPerToken := filter.model.hz / perSecond
			filter.advanceJiffies(jiffiesPerToken - 1)
			filter.wantVerdict(t, DropLimitedSource, synPacket(a))
			filter.advanceJiffies(1)
			filter.wantVerdict(t, PassNotBlocked, synPacket(a))
			filter.wantVerdict(t, DropLimitedSource, synPacket(a))

			filter.advanceJiffies(8 * jiffiesPerToken)
			for range 8 {
				filter.wantVerdict(t, PassNotBlocked, synPacket(a))
			}
			filter.wantVerdict(t, DropLimitedSource, synPacket(a))

			// A long pause refills only the burst size.
			filter.advanceClock(10 * time.Second)
			for range burst {
				filter.wantVerdict(t, PassNotBlocked, synPacket(a))
			}
			filter.wantVerdict(t, DropLimitedSource, synPacket(a))

			// A blocked source is still dropped by the blocklist.
			filter.wantVerdict(t, DropExact, synPacket(blockedIPv4))
		})
	}
}

// An IPv4 address and an IPv6 /64 with the same leading bytes are separate sources.
func TestSourceRateLimitSeparatesIPv4AndIPv6(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{SYNPerSource: 1}, nil).onlyProgram("xdp")
	for range SourceBurst {
		filter.wantVerdict(t, PassNotBlocked, synPacket("32.1.13.184")) // same bytes as 2001:db8
	}
	filter.wantVerdict(t, DropLimitedSource, synPacket("32.1.13.184"))
	filter.wantVerdict(t, PassNotBlocked, synPacket("2001:db8::1"))
}

// A spoofed flood that exhausts the total limit affects only new connections of sources that are not allowlisted.
func TestTotalRateLimitDropsOnlyNewConnections(t *testing.T) {
	t.Parallel()
	const total, perSource = 32, 4 // SYNs per second
	const totalBurst, sourceBurst = TotalBurst * total, SourceBurst * perSource
	filter := newAdmissionFixture(t, Options{SYNTotal: total, SYNPerSource: perSource}, nil).onlyProgram("xdp")
	filter.setAllowlist(t, "203.0.113.0/24")

	for i := range totalBurst {
		filter.wantVerdict(t, PassNotBlocked, synPacket(nthAddr("198.18.0.0", i).String()))
	}
	filter.wantVerdict(t, DropLimitedTotal, synPacket("198.18.0.0"))
	filter.wantVerdict(t, DropLimitedTotal, synPacket("192.0.2.1"))
	filter.wantVerdict(t, PassNotBlocked, frame{src: "192.0.2.1", port: 25, flags: tcpACK}.bytes())

	for range 100 {
		filter.wantVerdict(t, PassNotBlocked, synPacket("203.0.113.7"))
	}

	// SYNs dropped by the per-source limit do not consume tokens of the total limit.
	filter.advanceClock(10 * time.Second)
	for range sourceBurst {
		filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.9"))
	}
	for range 50 {
		filter.wantVerdict(t, DropLimitedSource, synPacket("192.0.2.9"))
	}
	for i := range totalBurst - sourceBurst {
		filter.wantVerdict(t, PassNotBlocked, synPacket(nthAddr("198.18.1.0", i).String()))
	}
	filter.wantVerdict(t, DropLimitedTotal, synPacket("198.18.1.200"))
}

// Allowlisted addresses and CIDRs are not rate limited until they are removed from the allowlist.
func TestAllowlistBypassesRateLimit(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{SYNPerSource: 1}, testRules).onlyProgram("xdp")
	filter.setAllowlist(t,
		"192.0.2.1/32", "203.0.113.0/24", "203.0.113.64/26", "2001:db8:600d::/48", "2001:db8:ffff::7/128")

	// Each source sends three SYNs more than its burst size.
	const excess = 3
	wantLimited := func(want int, sources ...string) {
		t.Helper()
		for _, src := range sources {
			got := 0
			for range SourceBurst + excess {
				if filter.checkAgainstModel(t, synPacket(src)) == DropLimitedSource {
					got++
				}
			}
			if got != want {
				t.Errorf("%s: %d of %d SYNs were rate limited, want %d", src, got, SourceBurst+excess, want)
			}
		}
	}

	wantLimited(0, "192.0.2.1", "203.0.113.1", "203.0.113.65", "2001:db8:600d:1::1", "2001:db8:ffff::7")
	wantLimited(excess, "192.0.2.2", "203.0.114.1", "2001:db8:600e::1", "2001:db8:ffff::8")

	filter.setAllowlist(t, "203.0.113.64/26")
	wantLimited(0, "203.0.113.65")
	wantLimited(excess, "192.0.2.1", "203.0.113.1")

	filter.wantVerdict(t, DropExact, synPacket(blockedIPv4))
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
	flags := pick[byte](r, tcpSYN, tcpACK)
	return frame{src: pick(r, testSources...), port: 25, flags: flags}.bytes()
}

// Random packets at random times must match the reference model, with rate limits, delay and blocklist combined.
func TestAdmissionMatchesModel(t *testing.T) {
	t.Parallel()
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
		// Before some packets, let up to a second, up to ten seconds or a day pass, or send a heartbeat.
		switch r.IntN(40) {
		case 0, 1, 2:
			filter.advanceJiffies(r.Uint64N(filter.model.hz))
		case 3:
			filter.advanceJiffies(r.Uint64N(10 * filter.model.hz))
		case 4:
			filter.renewHoldLease(t, 5*time.Second)
		case 5:
			if r.IntN(20) == 0 {
				filter.advanceClock(24 * time.Hour)
			}
		}

		seen[filter.checkAgainstModel(t, randomMailPacket(r))]++
	}
	t.Logf("%d packets: %v", n, seen)

	// Rate limit reasons are not required here, because they occur only by chance. Other tests cover them.
	for _, reason := range []Reason{DropHeld, PassNotBlocked, PassHole, DropExact} {
		if seen[reason] == 0 {
			t.Errorf("no packet had the reason %s", reason)
		}
	}

	// The held SYNs must be reported in the model's order.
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
	t.Parallel()
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 16}, testRules).onlyProgram("xdp")
	filter.setAllowlist(t, "203.0.113.0/24")
	hz := filter.model.hz
	const a, b = "192.0.2.1", "192.0.2.2"

	// Without the agent's heartbeat, every SYN passes and is not recorded.
	filter.wantVerdict(t, PassNotBlocked, synPacket(a))

	// With it, only SYNs to port 25 are held, unless the source is allowlisted or blocked.
	filter.renewHoldLease(t, 5*time.Second)
	filter.wantVerdict(t, DropHeld, synPacket(a))
	filter.wantVerdict(t, PassNotBlocked, frame{src: a, port: 25, flags: tcpACK}.bytes())
	filter.wantVerdict(t, PassOtherPort, frame{src: a, port: 443}.bytes())
	filter.wantVerdict(t, PassNotBlocked, frame{src: a, port: 587}.bytes()) // submission is not delayed
	filter.wantVerdict(t, PassNotBlocked, synPacket("203.0.113.1"))
	filter.wantVerdict(t, DropExact, synPacket(blockedIPv4))

	// Half a second later, further sources arrive. The delay of a ends before theirs.
	filter.advanceJiffies(hz/2 + 1)
	filter.wantVerdict(t, DropHeld, synPacket(a)) // a second connection within the delay
	filter.wantVerdict(t, DropHeld, synPacket(b))
	filter.wantVerdict(t, DropHeld, synPacket("2001:db8:ffff::1"))
	filter.wantVerdict(t, DropHeld, synPacket("2001:db8:ffff::2")) // same /64 as the previous source
	filter.advanceClock(450 * time.Millisecond)
	filter.wantVerdict(t, PassNotBlocked, synPacket(a)) // retransmission after a second
	filter.wantVerdict(t, DropHeld, synPacket(b))

	// The agent can end the delay early.
	filter.releaseHeld(t, b)
	filter.wantVerdict(t, PassNotBlocked, synPacket(b))
	must(t, filter.shield.Release(netip.MustParseAddr("192.0.2.99"))) // an unknown source is not an error
	filter.releaseHeld(t, "2001:db8:ffff::ff")
	filter.wantVerdict(t, PassNotBlocked, synPacket("2001:db8:ffff::1"))

	// A source that connects every hour is not delayed again.
	for range 23 {
		filter.advanceClock(time.Hour)
		filter.renewHoldLease(t, 5*time.Second)
		filter.wantVerdict(t, PassNotBlocked, synPacket(a))
	}
	filter.advanceClock(time.Hour)
	filter.renewHoldLease(t, 5*time.Second)
	filter.wantVerdict(t, PassNotBlocked, synPacket(a)) // last seen an hour ago
	filter.wantVerdict(t, DropHeld, synPacket(b))       // last seen more than a day ago

	// A block that is added during the delay applies afterwards.
	filter.blockAddr(t, b)
	filter.advanceClock(time.Second)
	filter.wantVerdict(t, DropExact, synPacket(b))

	// When the heartbeat ends, all SYNs pass immediately, including those of held sources.
	filter.wantVerdict(t, DropHeld, synPacket("192.0.2.3"))
	filter.advanceClock(5 * time.Second)
	filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.4"))
	filter.renewHoldLease(t, 5*time.Second)
	filter.wantVerdict(t, DropHeld, synPacket("192.0.2.5"))
	must(t, filter.shield.HoldAlive(time.Time{}, time.Time{}))
	filter.model.leaseExpiry = 0
	filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.5"))

	// The heartbeat is capped at ten seconds.
	filter.renewHoldLease(t, time.Hour)
	if ahead := filter.model.leaseExpiry - filter.model.now; ahead < 9*hz || ahead > 10*hz+1 {
		t.Errorf("heartbeat lasts %d jiffies at HZ %d, want ten seconds", ahead, hz)
	}
}

// SYNs pass if they exceed the budget or do not fit into the ring buffer.
func TestFirstSYNIsNotDelayedOverRateLimitOrWithFullRingBuffer(t *testing.T) {
	t.Parallel()
	t.Run("full ring buffer", testHoldWithFullRingBuffer)
	t.Run("budget", testHoldBudget)
}

func testHoldWithFullRingBuffer(t *testing.T) {
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: 1 << 12}, nil).onlyProgram("xdp")
	filter.renewHoldLease(t, 10*time.Second)

	// With no reader, the ring buffer fills up before the budget is exhausted. Its last slot may stay unused.
	const eventSize = 32
	const ringCapacity = heldSYNRingSize / eventSize
	const sent = ringCapacity + 100
	held := 0
	for i := range sent {
		got := filter.runProgram(t, "xdp", synFromSource(i))
		if got == DropHeld {
			held++
		} else if i < ringCapacity-1 {
			t.Fatalf("SYN %d: got %s, want %s", i, got, DropHeld)
		}
	}

	if held != ringCapacity && held != ringCapacity-1 {
		t.Errorf("%d SYNs were held, want the ring buffer's capacity of %d", held, ringCapacity)
	}
	if n := filter.shield.UnreportedSYNs(); n != uint64(sent-held) {
		t.Errorf("%d unreported SYNs, want %d", n, sent-held)
	}
}

// synFromSource returns a SYN from the source with the given number.
func synFromSource(n int) []byte { return synPacket(nthAddr("198.18.0.0", n).String()) }

// Only as many new sources are held per second as the budget permits. The budget can be changed at any time.
func testHoldBudget(t *testing.T) {
	const budget = 16
	filter := newAdmissionFixture(t, Options{Hold: true, HoldBudget: budget}, nil).onlyProgram("xdp")
	filter.renewHoldLease(t, 10*time.Second)

	// wantHeldSources sends SYNs from n+1 new sources, of which only the last must pass.
	next := 0
	wantHeldSources := func(n int) {
		t.Helper()
		for i := range n {
			filter.wantVerdict(t, DropHeld, synFromSource(next+i))
		}
		filter.wantVerdict(t, PassNotBlocked, synFromSource(next+n))
		next += n + 1
	}

	wantHeldSources(budget)
	withinBudget, overBudget := synFromSource(0), synFromSource(budget)
	filter.wantVerdict(t, DropHeld, withinBudget)

	filter.advanceClock(time.Second)
	filter.wantVerdict(t, PassNotBlocked, withinBudget)
	filter.wantVerdict(t, DropHeld, overBudget) // the source was not recorded earlier, so it is held now

	// A new budget takes effect immediately, also in the next generation.
	filter.advanceClock(5 * time.Second)
	filter.setHoldBudget(t, 4)
	wantHeldSources(4)

	filter.forceNewGeneration(t)
	filter.advanceClock(5 * time.Second)
	filter.renewHoldLease(t, 10*time.Second)
	filter.setHoldBudget(t, 32)
	wantHeldSources(32)

	for _, n := range []int{-1, maxSYNRate + 1} {
		if filter.shield.SetHoldBudget(n) == nil {
			t.Errorf("SetHoldBudget(%d) succeeded, want an error", n)
		}
	}
}

// Seen sources survive a new generation and a restart. Pins from a version or config without that map are accepted.
func TestSeenSourcesSurviveRestart(t *testing.T) {
	t.Parallel()
	opts := Options{Hold: true, Pins: testPins(t)}
	s := openTestShield(t, opts)
	isHeldAt := func(second uint64, src string) bool {
		t.Helper()
		s.admission.freeze(frozenJiffies + second*s.jiffies.hz)
		leaseEnd := time.Now().Add(10 * time.Second)
		must(t, s.HoldAlive(leaseEnd, leaseEnd))
		got := newXDPFixture(t, s).runProgram(t, "xdp", synPacket(src))
		return got == DropHeld
	}

	if !isHeldAt(0, "192.0.2.1") {
		t.Fatal("the first SYN passed, want it held")
	}

	forceNewGeneration(t, s)
	if isHeldAt(1, "192.0.2.1") {
		t.Error("the source was held again in the new generation")
	}

	s.Close()
	s = openTestShield(t, opts)
	if isHeldAt(2, "192.0.2.1") {
		t.Error("the source was held again by the next agent")
	}
	if !isHeldAt(2, "192.0.2.2") {
		t.Error("after the restart, the first SYN of a new source passed, want it held")
	}
	s.Close()

	// If the map of seen sources is lost, the next agent pins an empty one.
	seenPin := func() string { return s.tables.gen.pinPath(pinName(shieldMapSeen)) }
	wantEmptyMapAfterStart := func(when string) {
		t.Helper()
		s = openTestShield(t, opts)
		defer s.Close()
		if !isHeldAt(3, "192.0.2.1") {
			t.Errorf("%s: the SYN passed, want it held", when)
		}
		if _, err := os.Lstat(seenPin()); err != nil {
			t.Errorf("%s: the map is not pinned again: %v", when, err)
		}
	}

	must(t, os.Remove(seenPin()))
	wantEmptyMapAfterStart("after the pin was removed")

	openTestShield(t, Options{Pins: opts.Pins}).Close()
	wantEmptyMapAfterStart("after a run without the delay")
}

// The allowlist and the token buckets are preserved when the tables grow.
func TestRateLimitStateSurvivesTableGrowth(t *testing.T) {
	t.Parallel()
	filter := newAdmissionFixture(t, Options{SYNPerSource: 1}, nil).onlyProgram("xdp")
	filter.setAllowlist(t, "203.0.113.7/32")
	for range SourceBurst {
		filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.1"))
	}

	filter.forceNewGeneration(t)

	for range SourceBurst + 1 {
		filter.wantVerdict(t, PassNotBlocked, synPacket("203.0.113.7"))
	}
	filter.wantVerdict(t, DropLimitedSource, synPacket("192.0.2.1"))
}

func TestCheckLimitsRejectsInvalidRates(t *testing.T) {
	t.Parallel()
	must(t, CheckLimits(0, 0))
	must(t, CheckLimits(maxSYNRate, maxSYNRate))
	must(t, CheckLimits(5, 0))
	for _, tt := range []struct {
		perSource, total int
		want             string
	}{
		{-1, 0, "per second"},
		{0, -1, "per second"},
		{maxSYNRate + 1, 0, "per second"},
		{0, maxSYNRate + 1, "per second"},
		{6, 5, "raise the total"},
	} {
		wantHint(t, CheckLimits(tt.perSource, tt.total), tt.want)
	}

	if _, err := Open(Options{SYNPerSource: -1, Log: slog.New(slog.DiscardHandler)}); err == nil {
		t.Error("Open succeeded with a negative limit, want an error")
	}
	if err := openTestShield(t, Options{}).HoldAlive(time.Now(), time.Now()); err == nil {
		t.Error("HoldAlive succeeded without Options.Hold")
	}
}

// With rate limits and the delay disabled, all SYNs pass and the related maps have the minimum size.
func TestDisabledRateLimitsPassAllSYNs(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixture(t, nil)
	for range 100 {
		filter.wantVerdict(t, PassNotBlocked, synPacket("192.0.2.1"))
	}
	for _, name := range []string{shieldMapBuckets, shieldMapSeen} {
		if n := filter.shield.tables.gen.maps[name].MaxEntries(); n != 1 {
			t.Errorf("%s has capacity %d, want 1", name, n)
		}
	}
}
