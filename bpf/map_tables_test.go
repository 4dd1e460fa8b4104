package bpf

import (
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// Shield must implement the Sink interface of the agent's block table.
var _ interface {
	Set(p netip.Prefix, scope uint8, until time.Time) error
	Remove(p netip.Prefix) error
} = (*Shield)(nil)

// prefixModel is the simplest model of the blocklist: the longest prefix that contains an address decides.
type prefixModel map[netip.Prefix]uint8

func (m prefixModel) matchingScope(a netip.Addr) (scope uint8) {
	best := -1
	for p, s := range m {
		if p.Contains(a) && p.Bits() > best {
			best = p.Bits()
			scope = s
		}
	}
	return scope
}

// randomPrefix returns a prefix from a small address range, so that prefixes often nest.
func randomPrefix(r *rand.Rand) netip.Prefix {
	if r.IntN(2) == 0 {
		a := [4]byte{198, 18, byte(r.IntN(2)), byte(r.IntN(4) * 37)}
		return netip.PrefixFrom(netip.AddrFrom4(a), []int{32, 32, 32, 31, 28, 24, 24, 16}[r.IntN(8)]).Masked()
	}
	a := netip.MustParseAddr("2001:db8::").As16()
	a[5], a[7] = byte(r.IntN(2)), byte(r.IntN(3))
	a[8], a[15] = byte(r.IntN(2)*0x80), byte(r.IntN(3))
	return netip.PrefixFrom(netip.AddrFrom16(a), []int{64, 64, 64, 128, 127, 65, 80, 63, 48, 40}[r.IntN(10)]).Masked()
}

func TestLongestMatchingPrefixDeterminesVerdict(t *testing.T) {
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	l := newVerdictFixture(t, nil)
	s := l.shield
	m := prefixModel{}
	untils := map[netip.Prefix]time.Time{}
	drops := map[netip.Prefix]uint64{}
	steps := 1000
	if testenv.Long.IsMet() {
		steps = 30_000
	}
	for step := range steps {
		p := randomPrefix(r)
		if r.IntN(3) == 0 {
			if err := s.Remove(p); err != nil {
				t.Fatal(err)
			}
			delete(m, p)
			delete(untils, p)
			delete(drops, p)
		} else {
			scope := uint8(r.IntN(4))
			until := time.Time{}
			if r.IntN(2) == 0 {
				until = futureTime.Add(time.Duration(r.IntN(1e9)))
			}
			if err := s.Set(p, scope, until); err != nil {
				t.Fatal(err)
			}
			m[p] = scope
			untils[p] = until
		}

		// Check the verdict for random addresses on each port.
		for range 2 {
			a := randomPrefix(r).Addr()
			for _, port := range []uint16{25, 587, 143} {
				got, _ := l.run(t, "xdp", frame{src: a.String(), port: port}.bytes())
				want := m.matchingScope(a) >= testPorts[port]
				if got.Drop() != want {
					t.Fatalf("step %d: %s to %d: %s, the model drops: %v\n%v", step, a, port, got, want, m)
				}
				if want {
					best := netip.Prefix{}
					for p := range m {
						if p.Contains(a) && (!best.IsValid() || p.Bits() > best.Bits()) {
							best = p
						}
					}
					drops[best]++
				}
			}
		}

		if step%20 != 0 {
			continue
		}
		have := map[netip.Prefix]Rule{}
		if err := s.Each(func(r Rule) bool {
			if _, twice := have[r.Prefix]; twice {
				t.Errorf("step %d: Each saw %s twice", step, r.Prefix)
			}
			have[r.Prefix] = r
			return true
		}); err != nil {
			t.Fatal(err)
		}
		if len(have) != len(m) {
			t.Fatalf("step %d: Each saw %d rules, there are %d", step, len(have), len(m))
		}
		for p, scope := range m {
			got := have[p]
			if got.Scope != scope || !expiryMatches(s, got.Until, untils[p]) || got.Drops != drops[p] {
				t.Fatalf("step %d: %+v; want scope %d until %s drops %d", step, got, scope, untils[p], drops[p])
			}
			one, ok, err := s.Lookup(p)
			if err != nil || !ok || one != got {
				t.Fatalf("step %d: Lookup(%s) = %+v, %v, %v; Each saw %+v", step, p, one, ok, err, got)
			}
		}
		if p := randomPrefix(r); true {
			_, want := m[p]
			if _, ok, err := s.Lookup(p); ok != want || err != nil {
				t.Fatalf("step %d: Lookup(%s) = %v, %v", step, p, ok, err)
			}
		}
		checkTablePlacement(t, s)
	}

	// After a restart, the rules must be exactly the same.
	before := collectRules(t, s)
	opts := s.builder.opts
	s.Close()
	again := openTestShield(t, opts)
	if after := collectRules(t, again); !maps.Equal(before, after) {
		t.Errorf("after a restart the rules are %v, were %v", after, before)
	}
	if !maps.Equal(again.tables.cidrs.countInside64, s.tables.cidrs.countInside64) || !maps.Equal(again.tables.cidrs.prefixes, s.tables.cidrs.prefixes) || again.tables.cidrs.countV4 != s.tables.cidrs.countV4 {
		t.Error("the CIDR bookkeeping differs after a restart")
	}
	for p := range m {
		if err := again.Remove(p); err != nil {
			t.Fatal(err)
		}
	}
	if left := collectRules(t, again); len(left) != 0 {
		t.Errorf("left after removing all: %v", left)
	}
	var st shieldStateValue
	if err := again.tables.gen.maps[stateMap].Lookup(uint32(0), &st); err != nil || st.CidrsV4 != 0 || st.CidrsV6 != 0 {
		t.Errorf("state map is %+v, %v; want no CIDRs", st, err)
	}
}

// clockUnit returns the duration to which the kernel's expiry times are rounded up.
func clockUnit(s *Shield) time.Duration {
	return time.Duration(uint64(time.Second) << s.jiffies.shift / s.jiffies.hz)
}

// expiryMatches reports whether an expiry that was read back equals the one that was set, rounded up to a clock unit.
func expiryMatches(s *Shield, got, set time.Time) bool {
	if got.IsZero() || set.IsZero() {
		return got.IsZero() == set.IsZero()
	}
	return !got.Before(set) && got.Sub(set) < clockUnit(s)
}

func collectRules(t testing.TB, s *Shield) map[netip.Prefix]Rule {
	t.Helper()
	all := map[netip.Prefix]Rule{}
	if err := s.Each(func(r Rule) bool { all[r.Prefix] = r; return true }); err != nil {
		t.Fatal(err)
	}
	return all
}

// checkTablePlacement checks that each /32 or /64 block is in the exact table, unless it contains a longer prefix.
func checkTablePlacement(t *testing.T, s *Shield) {
	t.Helper()
	for p := range collectRules(t, s) {
		if !isExactSize(p) {
			continue
		}
		e, inExact := s.tables.getExact(p)
		if inExact == s.tables.cidrs.has(p) {
			t.Errorf("%s: in exact table %v, in CIDR table %v", p, inExact, s.tables.cidrs.has(p))
		}
		if inExact && (s.tables.cidrs.countInside64[p] > 0 || e.scope() == 0) {
			t.Errorf("%s is in the exact table, with %d longer ones, scope %d", p, s.tables.cidrs.countInside64[p], e.scope())
		}
		if !inExact && s.tables.cidrs.countInside64[p] == 0 {
			if e, _, _ := s.tables.getCIDR(p); e.scope() != 0 {
				t.Errorf("%s is in the CIDR table for no reason", p)
			}
		}
	}
}

// A blocked /64 stays blocked throughout its moves between the tables.
func TestMoveBetweenTablesLeaksNoPackets(t *testing.T) {
	l := newVerdictFixture(t, nil)
	s := l.shield
	p := netip.MustParsePrefix("2001:db8:0:1::/64")
	hole := netip.MustParsePrefix("2001:db8:0:1::7/128")
	if err := s.Set(p, ScopeAll, time.Time{}); err != nil {
		t.Fatal(err)
	}
	pkt := frame{src: "2001:db8:0:1::1", port: 25}.bytes()
	done := make(chan error)
	stop := make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-stop:
				return
			default:
			}
			if err := errors.Join(s.Set(hole, 0, time.Time{}), s.Remove(hole)); err != nil {
				done <- err
				return
			}
		}
	}()
	// Run many packets per system call, so that they hit every phase of a move. The counters record each verdict.
	const packets = 2_000_000
	for range 40 {
		if _, err := xdpProgram(s).Run(&ebpf.RunOptions{Data: pkt, Repeat: packets / 40}); err != nil {
			t.Fatal(err)
		}
	}
	close(stop)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	c, err := s.Counters()
	must(t, err)
	if c.Packets() < packets || c.Drops() != c.Packets() { // an interrupted system call repeats some packets
		t.Errorf("%d of %d packets of the blocked /64 passed while the /64 was moved", c.Packets()-c.Drops(), c.Packets())
	}
	t.Logf("%d moves, %d drops from the exact table, %d from the trie", s.tables.gen.state.Moves, c[DropExact], c[DropCIDR])
	if r, ok, err := s.Lookup(p); !ok || err != nil || r.Drops == 0 || r.Drops > c.Drops() {
		t.Errorf("after the moves: %+v, %v, %v", r, ok, err)
	}
}

// Open repairs a prefix that a kill during a move left in both tables.
func TestOpenRepairsInterruptedMoveBetweenTables(t *testing.T) {
	l := newVerdictFixture(t, nil)
	s := l.shield
	set := func(p string, scope uint8) {
		t.Helper()
		if err := s.Set(netip.MustParsePrefix(p), scope, time.Time{}); err != nil {
			t.Fatal(err)
		}
	}
	set("2001:db8:0:1::/64", ScopeAll)
	set("2001:db8:0:1::7/128", 0) // moves the /64 to the trie
	set("2001:db8:0:2::/64", ScopeAll)
	set("198.18.0.1/32", 0)
	e := entry{expiryAndScope: timeNoExpiry<<timeShift | uint32(ScopeAll)}
	for _, err := range []error{
		s.tables.putExact(netip.MustParsePrefix("2001:db8:0:1::/64"), e),
		s.tables.putCIDR(netip.MustParsePrefix("2001:db8:0:2::/64"), e),
		s.tables.putExact(netip.MustParsePrefix("198.18.0.1/32"), e),
		// This /64 was not moved to the trie when the longer prefix was added.
		s.tables.putExact(netip.MustParsePrefix("2001:db8:0:3::/64"), e),
		s.tables.putCIDR(netip.MustParsePrefix("2001:db8:0:3::9/128"), entry{expiryAndScope: timeNoExpiry << timeShift}),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	s.Close()
	l.shield = openTestShield(t, s.builder.opts)
	l.progs = map[string]*ebpf.Program{"xdp": xdpProgram(l.shield)}
	checkTablePlacement(t, l.shield)
	for src, want := range map[string]Reason{
		"2001:db8:0:1::1": DropCIDR, "2001:db8:0:1::7": PassHole, "2001:db8:0:2::1": DropExact, "198.18.0.1": PassHole,
		"2001:db8:0:3::1": DropCIDR, "2001:db8:0:3::9": PassHole,
	} {
		if got, _ := l.run(t, "xdp", frame{src: src, port: 25}.bytes()); got != want {
			t.Errorf("%s: %s, want %s", src, got, want)
		}
	}
}

func TestBlockExpiresOnTime(t *testing.T) {
	l := newVerdictFixture(t, nil)
	p := netip.MustParsePrefix("198.18.0.1/32")
	pkt := frame{src: "198.18.0.1", port: 25}.bytes()
	for _, c := range []struct {
		name  string
		until time.Time
		want  Reason
	}{
		{"no end", time.Time{}, DropExact},
		{"in an hour", time.Now().Add(time.Hour), DropExact},
		{"a moment ago", time.Now().Add(-2 * time.Second), PassExpired},
		{"before the boot", time.Now().Add(-20 * 365 * 24 * time.Hour), PassExpired},
		{"year 1", time.Time{}.Add(time.Second), PassExpired},
		{"year 9999", time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC), DropExact},
	} {
		if err := l.shield.Set(p, ScopeMX, c.until); err != nil {
			t.Fatal(err)
		}
		if got, _ := l.run(t, "xdp", pkt); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}

	// Expiry must be accurate to two seconds. The test first skews the programs' clock past an entry's expiry, and then
	// checks a short block against the real clock.
	until := time.Now().Add(time.Hour)
	if err := l.shield.Set(p, ScopeMX, until); err != nil {
		t.Fatal(err)
	}
	if r, _, _ := l.shield.Lookup(p); !expiryMatches(l.shield, r.Until, until) {
		t.Errorf("expiry %s is read back as %s", until, r.Until)
	}
	skew := &l.shield.tables.gen.state.Skew
	units := uint64(time.Hour / clockUnit(l.shield))
	atomic.StoreUint64(skew, units-2)
	if got, _ := l.run(t, "xdp", pkt); got != DropExact {
		t.Errorf("two units before the expiry: %s", got)
	}
	atomic.StoreUint64(skew, units+2)
	if got, _ := l.run(t, "xdp", pkt); got != PassExpired {
		t.Errorf("two units after the expiry: %s", got)
	}
	atomic.StoreUint64(skew, 0)

	until = time.Now().Add(300 * time.Millisecond)
	if err := l.shield.Set(p, ScopeMX, until); err != nil {
		t.Fatal(err)
	}
	for {
		before := time.Now()
		got, _ := l.run(t, "xdp", pkt)
		after := time.Now()
		if got == PassExpired {
			if early := until.Sub(after); early > 0 {
				t.Errorf("passed %s early", early)
			}
			break
		}
		if late := before.Sub(until); late > 2*time.Second {
			t.Fatalf("still dropped %s late", late)
		}
	}
}

func TestClockConversionAndStepDetection(t *testing.T) {
	const offset = 1_700_000_000_000_000_000
	// The table maps each HZ value to its expected shift.
	for hz, shift := range map[uint64]uint32{100: 6, 128: 6, 250: 7, 300: 8, 500: 8, 600: 9, 750: 9, 1000: 9} {
		c := &jiffyClock{hz: hz, shift: unitShift(hz)}
		if c.shift != shift {
			t.Errorf("HZ %d: shift %d, want %d", hz, c.shift, shift)
		}
		unit := uint64(1e9) << shift / hz
		for _, x := range []struct {
			t     time.Time
			units uint32
		}{
			{time.Time{}, timeNoExpiry},
			{time.Unix(0, offset), 0},
			{time.Unix(0, offset+1), 1},
			{time.Unix(0, offset+int64(unit)), 1},
			{time.Unix(0, offset+int64(unit)+1), 2},
			{time.Unix(0, offset-5), 0},
			{time.Unix(0, math.MinInt64), 0},
			{time.Unix(0, math.MaxInt64), timeNoExpiry - 1},
			{time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC), timeNoExpiry - 1},
			{time.Date(1, 1, 2, 0, 0, 0, 0, time.UTC), 0},
		} {
			if got := c.toClockUnits(x.t, offset); got != x.units {
				t.Errorf("HZ %d: toUnits(%s) = %d, want %d", hz, x.t, got, x.units)
			}
		}
		if got := c.toClockUnits(time.Unix(0, math.MaxInt64), math.MinInt64+1); got != timeNoExpiry-1 {
			t.Errorf("HZ %d: an overflow gives %d", hz, got)
		}
		for range 1000 {
			units := uint32(rand.Uint64N(timeNoExpiry))
			if back := c.toClockUnits(c.toWallTime(units, offset), offset); back != units {
				t.Fatalf("HZ %d: %d units come back as %d", hz, units, back)
			}
		}
		if !c.toWallTime(timeNoExpiry, offset).IsZero() {
			t.Error("timeNoExpiry did not convert to the zero time")
		}
		// HZ is derived from the uptime both before and after the low 32 bits of jiffies wrap. Near the wrap, the
		// result must be flagged as unreliable.
		for _, up := range []float64{1, 30, 200, 290, 300, 301, 400, 600, 86400, 1e8} {
			j := bootJiffies(hz) + uint64(up*float64(hz))
			ns := uint64(up * 1e9)
			got, relErr := hzFromUptime(j, ns+200e6)
			if sure := up < 50 || up > 550; sure != (relErr <= maxHZError) {
				t.Errorf("HZ %d after %.0f s: relative error %g", hz, up, relErr)
			}
			if rounded := roundHZ(got, relErr); rounded != hz && relErr <= maxHZError && (hz%50 == 0 || up > 86000) {
				t.Errorf("HZ %d after %.0f s: %d (%g)", hz, up, rounded, got)
			}
		}
		if got := roundHZ(float64(hz)*1.015, maxHZError); hz%50 == 0 && got != hz {
			t.Errorf("HZ %d with a measurement error is rounded to %d", hz, got)
		}
	}

	s := openTestShield(t, Options{})
	if j, mono, err := s.jiffies.read(); err != nil {
		t.Error(err)
	} else if up := float64(j-bootJiffies(s.jiffies.hz)) / float64(s.jiffies.hz); math.Abs(up-float64(mono)/1e9) > 5 {
		t.Errorf("HZ %d: by jiffies the machine is up for %.1f s, by the clock for %.1f s", s.jiffies.hz, up, float64(mono)/1e9)
	}
	if s.ClockStepped() {
		t.Error("a new shield reports a clock step")
	}
	p := netip.MustParsePrefix("198.18.0.1/32")
	if err := s.Set(p, ScopeMX, futureTime); err != nil {
		t.Fatal(err)
	}
	for _, step := range []time.Duration{time.Hour, -2 * time.Hour} {
		was := s.tables.clockOffset
		if s.tables.updateClockOffset(was + int64(step)/int64(time.Hour)*int64(900*time.Millisecond)/2) {
			t.Error("half a second was reported as a step")
		}
		if !s.tables.updateClockOffset(was + int64(step)) {
			t.Errorf("a step of %s was not seen", step)
		}
		if s.tables.updateClockOffset(was + int64(step)) {
			t.Error("one step was seen twice")
		}
	}
	if err := s.Set(p, ScopeMX, futureTime); err != nil {
		t.Fatal(err)
	}
	if r, _, _ := s.Lookup(p); !expiryMatches(s, r.Until, futureTime) {
		t.Errorf("after the step: %s, want %s", r.Until, futureTime)
	}
	// A clock step or a suspend while no agent was running is reported once by the next agent.
	s.Close()
	s = openTestShield(t, s.builder.opts)
	if !s.ClockStepped() || s.ClockStepped() {
		t.Error("a step between two processes must be reported once")
	}
}

func TestInvalidPrefixIsRejected(t *testing.T) {
	s := openTestShield(t, Options{})
	for _, p := range []netip.Prefix{
		{},
		netip.PrefixFrom(netip.MustParseAddr("192.0.2.1"), 33),
		netip.MustParsePrefix("192.0.2.1/24"),
		netip.MustParsePrefix("2001:db8::1/64"),
		netip.PrefixFrom(netip.MustParseAddr("::ffff:192.0.2.1"), 128),
		netip.PrefixFrom(netip.MustParseAddr("::ffff:192.0.2.1"), 32),
	} {
		var h interface{ HintText() string }
		err := s.Set(p, ScopeMX, time.Time{})
		if err == nil || !errors.As(err, &h) {
			t.Errorf("Set(%v) = %v", p, err)
		}
		if err := s.Remove(p); err == nil {
			t.Errorf("Remove(%v) succeeded, want an error", p)
		}
		if _, _, err := s.Lookup(p); err == nil {
			t.Errorf("Lookup(%v) succeeded, want an error", p)
		}
	}
	if err := s.Set(netip.MustParsePrefix("192.0.2.1/32"), 4, time.Time{}); err == nil {
		t.Error("Set accepted an unknown scope")
	}
	if err := s.Remove(netip.MustParsePrefix("192.0.2.0/24")); err != nil {
		t.Errorf("removing what is not set: %v", err)
	}
	if left := collectRules(t, s); len(left) != 0 {
		t.Errorf("invalid entries were stored: %v", left)
	}
	// The shortest and the longest prefixes are valid.
	for _, p := range []string{"0.0.0.0/0", "::/0", "255.255.255.255/32", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff/128"} {
		if err := s.Set(netip.MustParsePrefix(p), ScopeMX, time.Time{}); err != nil {
			t.Error(err)
		}
	}
	if n := len(collectRules(t, s)); n != 4 {
		t.Errorf("%d of 4 extreme prefixes are there", n)
	}
}

func TestFullTableReturnsErrFull(t *testing.T) {
	s := openTestShield(t, Options{MaxExact: 4, MaxCIDRs: 4})
	fill := func(bits int, base string) error {
		a := netip.MustParseAddr(base)
		for range 64 { // a table may accept a few more entries than configured
			if err := s.Set(netip.PrefixFrom(a, bits), ScopeMX, time.Time{}); err != nil {
				return err
			}
			b := a.AsSlice()
			b[bits/8-1]++
			a, _ = netip.AddrFromSlice(b)
		}
		return nil
	}
	for base, bits := range map[string]int{"198.18.0.0": 32, "198.19.0.0": 24, "2001:db8::": 64, "2001:db8:1::": 48} {
		err := fill(bits, base)
		var h interface{ HintText() string }
		if !errors.Is(err, ErrFull) || !errors.As(err, &h) {
			t.Errorf("%s/%d: %v", base, bits, err)
		}
	}
	// A longer prefix inside an exact /64 needs two slots in the full trie, so it must fail without changing anything.
	before := collectRules(t, s)
	if err := s.Set(netip.MustParsePrefix("2001:db8::7/128"), 0, time.Time{}); !errors.Is(err, ErrFull) {
		t.Errorf("%v", err)
	}
	if !maps.Equal(before, collectRules(t, s)) {
		t.Error("a Set that failed changed something")
	}
	checkTablePlacement(t, s)
	// Existing entries can be changed in a full table.
	for p := range before {
		if err := s.Set(p, ScopeAll, time.Time{}); err != nil {
			t.Error(err)
		}
	}
}

// This test exercises concurrent reads and writes for the race detector, and checks Each while the tables change.
func TestConcurrentReadsAndWrites(t *testing.T) {
	l := newVerdictFixture(t, nil)
	s := l.shield
	fixed := netip.MustParsePrefix("192.0.2.1/32")
	if err := s.Set(fixed, ScopeMX, time.Time{}); err != nil {
		t.Fatal(err)
	}
	done := make(chan error)
	stop := make(chan struct{})
	for i := range 2 {
		go func() {
			r := rand.New(rand.NewPCG(uint64(i), 0))
			for {
				select {
				case <-stop:
					done <- nil
					return
				default:
				}
				if err := errors.Join(s.Set(randomPrefix(r), uint8(r.IntN(4)), time.Time{}), s.Remove(randomPrefix(r))); err != nil {
					done <- err
					return
				}
			}
		}()
	}
	for range 200 {
		var seen []netip.Prefix
		if err := s.Each(func(r Rule) bool { seen = append(seen, r.Prefix); return true }); err != nil {
			t.Error(err)
		}
		if !slices.Contains(seen, fixed) {
			t.Error("Each missed an unchanged entry")
		}
		if _, err := s.Counters(); err != nil {
			t.Error(err)
		}
		_ = s.ClockStepped()
	}
	close(stop)
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	checkTablePlacement(t, s)
	n := 0
	if err := s.Each(func(Rule) bool { n++; return false }); err != nil || n != 1 {
		t.Errorf("Each went on after false: %d, %v", n, err)
	}
}

func TestFullCIDRTableStillAcceptsExceptions(t *testing.T) {
	const capacity, reserved = 1 << 16, 1024
	s := openTestShield(t, Options{MaxCIDRs: capacity})
	network := func(i int) netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{11, byte(i >> 8), byte(i), 0}), 24)
	}
	for i := range capacity - reserved {
		must(t, s.Set(network(i), ScopeMX, time.Time{}))
	}
	if err := s.Set(network(capacity-1), ScopeMX, time.Time{}); !errors.Is(err, ErrFull) {
		t.Errorf("a block in the reserved part: %v, want ErrFull", err)
	}
	for i := range reserved {
		must(t, s.Set(netip.PrefixFrom(network(i).Addr().Next(), 32), 0, time.Time{}))
	}
	must(t, s.Set(network(0), ScopeAll, time.Time{})) // an existing block can still be changed
}
