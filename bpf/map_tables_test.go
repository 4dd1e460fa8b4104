package bpf

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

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

// longestMatch returns the prefix that decides for an address, or the zero prefix.
func (m prefixModel) longestMatch(a netip.Addr) (best netip.Prefix) {
	for p := range m {
		if p.Contains(a) && p.Bits() > best.Bits() {
			best = p
		}
	}
	return best
}

// randomPrefix returns a prefix from a small address range, so that prefixes often nest.
func randomPrefix(r *rand.Rand) netip.Prefix {
	if r.IntN(2) == 0 {
		addr := netip.AddrFrom4([4]byte{198, 18, pick[byte](r, 0, 1), pick[byte](r, 0, 37, 74, 111)})
		length := pick(r, 32, 32, 32, 31, 28, 24, 24, 16)
		return netip.PrefixFrom(addr, length).Masked()
	}

	text := fmt.Sprintf("2001:db8:%d:%d:%s::%d", r.IntN(2), r.IntN(3), pick(r, "0", "8000"), r.IntN(3))
	length := pick(r, 64, 64, 64, 128, 127, 65, 80, 63, 48, 40)
	return netip.PrefixFrom(netip.MustParseAddr(text), length).Masked()
}

// Random prefixes are set and removed. Verdicts, stored rules and drop counts must agree with the model throughout.
func TestLongestMatchingPrefixDeterminesVerdict(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	filter := newVerdictFixture(t, nil)
	s := filter.shield
	model := prefixModel{}
	untils := map[netip.Prefix]time.Time{}
	drops := map[netip.Prefix]uint64{}
	steps := 1000
	if testenv.Long.IsMet() {
		steps = 30_000
	}

	for step := range steps {
		p := randomPrefix(r)
		if r.IntN(3) == 0 {
			must(t, s.Remove(p))
			delete(model, p)
			delete(untils, p)
			delete(drops, p)
		} else {
			scope := randomScope(r)
			until := time.Time{}
			if r.IntN(2) == 0 {
				until = futureTime.Add(time.Duration(r.IntN(1e9)))
			}
			must(t, s.Set(p, scope, until))
			model[p] = scope
			untils[p] = until
		}

		// Check the verdict for random addresses on each port.
		for range 2 {
			a := randomPrefix(r).Addr()
			for _, port := range []uint16{25, 587, 143} {
				got := filter.runProgram(t, "xdp", frame{src: a.String(), port: port}.bytes())
				best := model.longestMatch(a)
				want := model[best] >= testPorts[port] // a scope also blocks the ports of lower scopes
				if got.Drop() != want {
					t.Fatalf("step %d: %s to port %d: got %s, want a drop: %t\nmodel: %v",
						step, a, port, got, want, model)
				}
				if want {
					drops[best]++
				}
			}
		}

		// Compare the stored rules now and then.
		if step%20 != 0 {
			continue
		}
		have := collectRules(t, s)
		if len(have) != len(model) {
			t.Fatalf("step %d: Each saw %d rules, want %d", step, len(have), len(model))
		}
		for p, scope := range model {
			got := have[p]
			if got.Scope != scope || !expiryMatches(s, got.Until, untils[p]) || got.Drops != drops[p] {
				t.Fatalf("step %d: Each saw %+v, want scope %d, expiry %s and %d drops",
					step, got, scope, untils[p], drops[p])
			}
			if one := mustLookup(t, s, p); one != got {
				t.Fatalf("step %d: Lookup(%s) = %+v, want %+v as from Each", step, p, one, got)
			}
		}

		other := randomPrefix(r)
		_, want := model[other]
		if _, found, err := s.Lookup(other); found != want || err != nil {
			t.Fatalf("step %d: Lookup(%s) = _, %t, %v; want %t", step, other, found, err, want)
		}
		checkTablePlacement(t, s)
	}

	// After a restart, the rules must be exactly the same.
	before := collectRules(t, s)
	opts := s.builder.opts
	s.Close()
	again := openTestShield(t, opts)
	equatePrefixes := cmpopts.EquateComparable(netip.Prefix{})
	if diff := cmp.Diff(before, collectRules(t, again), equatePrefixes); diff != "" {
		t.Errorf("rules mismatch after a restart (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(s.tables.cidrs, again.tables.cidrs, cmp.AllowUnexported(cidrSet{})); diff != "" {
		t.Errorf("CIDR bookkeeping mismatch after a restart (-want +got):\n%s", diff)
	}

	// Removing all rules leaves nothing behind.
	for p := range model {
		must(t, again.Remove(p))
	}
	if left := collectRules(t, again); len(left) != 0 {
		t.Errorf("rules after removing all = %v, want none", left)
	}

	var state shieldStateValue
	must(t, again.tables.gen.maps[stateMap].Lookup(uint32(0), &state))
	if state.CidrsV4 != 0 || state.CidrsV6 != 0 {
		t.Errorf("state map = %+v, want no CIDRs", state)
	}
}

// collectRules returns the entries of a shield, which must not change meanwhile.
func collectRules(t testing.TB, s *Shield) map[netip.Prefix]Rule {
	t.Helper()
	all := map[netip.Prefix]Rule{}
	must(t, s.Each(func(r Rule) bool {
		if _, twice := all[r.Prefix]; twice {
			t.Errorf("Each saw %s twice, want once", r.Prefix)
		}
		all[r.Prefix] = r
		return true
	}))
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
		inTrie := s.tables.cidrs.has(p)
		if inExact == inTrie {
			t.Errorf("%s is in the exact table: %t, and in the trie: %t; want exactly one", p, inExact, inTrie)
		}
		if !inExact {
			e, _, _ = s.tables.getCIDR(p)
		}

		longer := s.tables.cidrs.countInside64[p]
		if want := longer == 0 && e.scope() != 0; inExact != want {
			t.Errorf("%s with scope %d and %d longer prefixes is in the exact table: %t, want %t",
				p, e.scope(), longer, inExact, want)
		}
	}
}

// A blocked /64 stays blocked throughout its moves between the tables.
func TestMoveBetweenTablesLeaksNoPackets(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixture(t, nil)
	s := filter.shield
	p := netip.MustParsePrefix("2001:db8:0:1::/64")
	hole := netip.MustParsePrefix("2001:db8:0:1::7/128")
	must(t, s.Set(p, ScopeAll, noExpiry))

	pkt := synPacket("2001:db8:0:1::1")
	// Adding the exception moves the /64 to the trie, and removing it moves the /64 back.
	stop := repeatInBackground(func() error {
		return errors.Join(s.Set(hole, scopeException, noExpiry), s.Remove(hole))
	})

	// Run many packets per system call, so that they hit every phase of a move. The counters record each verdict.
	const packets, calls = 2_000_000, 40
	for range calls {
		_, err := xdpProgram(s).Run(&ebpf.RunOptions{Data: pkt, Repeat: packets / calls})
		must(t, err)
	}
	must(t, stop())

	counts := mustCounters(t, s)
	if counts.Packets() < packets || counts.Drops() != counts.Packets() { // an interrupted system call repeats packets
		t.Errorf("%d of %d packets were dropped while the /64 was moved, want all of at least %d",
			counts.Drops(), counts.Packets(), packets)
	}
	t.Logf("%d moves, %d drops from the exact table, %d from the trie",
		s.tables.gen.state.Moves, counts[DropExact], counts[DropCIDR])
	if r := mustLookup(t, s, p); r.Drops == 0 || r.Drops > counts.Drops() {
		t.Errorf("the entry counts %d drops after the moves, want 1 to %d", r.Drops, counts.Drops())
	}
}

// Open repairs a prefix that a kill during a move left in both tables.
func TestOpenRepairsInterruptedMoveBetweenTables(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixture(t, nil)
	s := filter.shield

	setPermanent(t, s, "2001:db8:0:1::/64", ScopeAll)
	setPermanent(t, s, "2001:db8:0:1::7/128", scopeException) // moves the /64 to the trie
	setPermanent(t, s, "2001:db8:0:2::/64", ScopeAll)
	setPermanent(t, s, "198.18.0.1/32", scopeException)

	// Write the copies that an interrupted move leaves.
	block := entry{expiryAndScope: permanentBlock}
	exception := entry{expiryAndScope: timeNoExpiry << timeShift}
	must(t, s.tables.putExact(netip.MustParsePrefix("2001:db8:0:1::/64"), block))
	must(t, s.tables.putCIDR(netip.MustParsePrefix("2001:db8:0:2::/64"), block))
	must(t, s.tables.putExact(netip.MustParsePrefix("198.18.0.1/32"), block))

	// This /64 was not moved to the trie when the longer prefix was added.
	must(t, s.tables.putExact(netip.MustParsePrefix("2001:db8:0:3::/64"), block))
	must(t, s.tables.putCIDR(netip.MustParsePrefix("2001:db8:0:3::9/128"), exception))

	filter.restart(t)
	checkTablePlacement(t, filter.shield)
	for src, want := range map[string]Reason{
		"2001:db8:0:1::1": DropCIDR, "2001:db8:0:1::7": PassHole, "2001:db8:0:2::1": DropExact, "198.18.0.1": PassHole,
		"2001:db8:0:3::1": DropCIDR, "2001:db8:0:3::9": PassHole,
	} {
		if got := filter.verdictFor(t, src); got != want {
			t.Errorf("packet from %s: got %s, want %s", src, got, want)
		}
	}
}

func TestInvalidPrefixIsRejected(t *testing.T) {
	t.Parallel()
	s := openTestShield(t, Options{})
	for _, p := range []netip.Prefix{
		{},
		netip.PrefixFrom(netip.MustParseAddr("192.0.2.1"), 33),
		netip.MustParsePrefix("192.0.2.1/24"),
		netip.MustParsePrefix("2001:db8::1/64"),
		netip.PrefixFrom(netip.MustParseAddr("::ffff:192.0.2.1"), 128),
		netip.PrefixFrom(netip.MustParseAddr("::ffff:192.0.2.1"), 32),
	} {
		wantHint(t, s.Set(p, ScopeMX, noExpiry), "prefix")
		if err := s.Remove(p); err == nil {
			t.Errorf("Remove(%v) succeeded, want an error", p)
		}
		if _, _, err := s.Lookup(p); err == nil {
			t.Errorf("Lookup(%v) succeeded, want an error", p)
		}
	}

	if err := s.Set(netip.MustParsePrefix("192.0.2.1/32"), ScopeAll+1, noExpiry); err == nil {
		t.Error("Set accepted an unknown scope")
	}
	if err := s.Remove(netip.MustParsePrefix("192.0.2.0/24")); err != nil {
		t.Errorf("Remove of a prefix that is not set: %v, want no error", err)
	}
	if left := collectRules(t, s); len(left) != 0 {
		t.Errorf("invalid entries were stored: %v", left)
	}

	// The shortest and the longest prefixes are valid.
	extremes := []string{"0.0.0.0/0", "::/0", "255.255.255.255/32", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff/128"}
	for _, p := range extremes {
		setPermanent(t, s, p, ScopeMX)
	}
	if n := len(collectRules(t, s)); n != len(extremes) {
		t.Errorf("%d extreme prefixes are stored, want %d", n, len(extremes))
	}
}

func TestFullTableReturnsErrFull(t *testing.T) {
	t.Parallel()
	s := openTestShield(t, Options{MaxExact: 4, MaxCIDRs: 4})
	// fill blocks consecutive prefixes, and returns the first error.
	fill := func(bits int, base string) error {
		a := netip.MustParseAddr(base)
		for range 64 { // a table may accept a few more entries than configured
			if err := s.Set(netip.PrefixFrom(a, bits), ScopeMX, noExpiry); err != nil {
				return err
			}
			b := a.AsSlice()
			b[bits/8-1]++ // the last byte of the prefix
			a, _ = netip.AddrFromSlice(b)
		}
		return nil
	}

	for base, bits := range map[string]int{"198.18.0.0": 32, "198.19.0.0": 24, "2001:db8::": 64, "2001:db8:1::": 48} {
		err := fill(bits, base)
		if !errors.Is(err, ErrFull) {
			t.Errorf("filling the table from %s/%d: %v, want ErrFull", base, bits, err)
		}
		wantHint(t, err)
	}

	// A longer prefix inside an exact /64 needs two slots in the full trie, so it must fail without changing anything.
	before := collectRules(t, s)
	if err := s.Set(netip.MustParsePrefix("2001:db8::7/128"), scopeException, noExpiry); !errors.Is(err, ErrFull) {
		t.Errorf("Set of an exception inside a /64: %v, want ErrFull", err)
	}
	if diff := cmp.Diff(before, collectRules(t, s), cmpopts.EquateComparable(netip.Prefix{})); diff != "" {
		t.Errorf("rules mismatch after a failed Set (-want +got):\n%s", diff)
	}
	checkTablePlacement(t, s)

	// Existing entries can be changed in a full table.
	for p := range before {
		must(t, s.Set(p, ScopeAll, noExpiry))
	}
}

// This test exercises concurrent reads and writes for the race detector, and checks Each while the tables change.
func TestConcurrentReadsAndWrites(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixture(t, nil)
	s := filter.shield
	fixed := netip.MustParsePrefix("192.0.2.1/32")
	must(t, s.Set(fixed, ScopeMX, noExpiry))

	startWriter := func(seed uint64) (stop func() error) {
		r := rand.New(rand.NewPCG(seed, 0))
		return repeatInBackground(func() error {
			errSet := s.Set(randomPrefix(r), randomScope(r), noExpiry)
			return errors.Join(errSet, s.Remove(randomPrefix(r)))
		})
	}
	stopFirst, stopSecond := startWriter(0), startWriter(1)

	for range 200 {
		var seen []netip.Prefix
		must(t, s.Each(func(r Rule) bool {
			seen = append(seen, r.Prefix)
			return true
		}))
		if !slices.Contains(seen, fixed) {
			t.Error("Each missed an unchanged entry")
		}
		mustCounters(t, s)
		_ = s.ClockStepped()
	}
	must(t, errors.Join(stopFirst(), stopSecond()))

	checkTablePlacement(t, s)

	// Each stops when the function returns false.
	calls := 0
	must(t, s.Each(func(Rule) bool {
		calls++
		return false
	}))
	if calls != 1 {
		t.Errorf("Each called a function that returns false %d times, want once", calls)
	}
}

// The last 1/64 of a CIDR table is reserved for exceptions.
func TestFullCIDRTableStillAcceptsExceptions(t *testing.T) {
	t.Parallel()
	const capacity = 1 << 16
	const reserved = capacity / 64
	s := openTestShield(t, Options{MaxCIDRs: capacity})
	network := func(i int) netip.Prefix { return nthNetwork("11.0.0.0", 24, i) }

	for i := range capacity - reserved {
		must(t, s.Set(network(i), ScopeMX, noExpiry))
	}
	if err := s.Set(network(capacity-1), ScopeMX, noExpiry); !errors.Is(err, ErrFull) {
		t.Errorf("a block in the reserved part: %v, want ErrFull", err)
	}
	for i := range reserved {
		exception := netip.PrefixFrom(network(i).Addr(), 32-i%4) // addresses and networks
		must(t, s.Set(exception, scopeException, noExpiry))
	}
	must(t, s.Set(network(0), ScopeAll, noExpiry)) // an existing block can still be changed
}

func TestSetManyKeepsExceptionInside64(t *testing.T) {
	filter := newVerdictFixture(t, nil)
	must(t, filter.shield.Set(netip.MustParsePrefix("2001:db8::25/128"), scopeException, noExpiry))
	rules := []Rule{{Prefix: netip.MustParsePrefix("2001:db8::/64"), Scope: ScopeMX}}
	filter.shield.SetMany(len(rules), entriesOf(rules), func(_ netip.Prefix, err error) { t.Fatal(err) })

	if got := filter.runProgram(t, "xdp", frame{src: "2001:db8::25", port: 25}.bytes()); got.Drop() {
		t.Errorf("the exception gets %s, want it to pass", got)
	}
	if got := filter.runProgram(t, "xdp", frame{src: "2001:db8::26", port: 25}.bytes()); !got.Drop() {
		t.Errorf("its neighbor gets %s, want a drop", got)
	}
}
