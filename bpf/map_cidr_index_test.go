package bpf

import (
	"errors"
	"math/bits"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/cilium/ebpf"
)

// verdictFor returns the reason for a packet from src to port 25, using the shield's current program.
func (f *verdictFixture) verdictFor(t *testing.T, src string) Reason {
	t.Helper()
	f.progs = map[string]*ebpf.Program{"xdp": xdpProgram(f.shield)}
	reason := f.runProgram(t, "xdp", synPacket(src))
	return reason
}

// restart closes the shield, and opens a new one on the same pins.
func (f *verdictFixture) restart(t *testing.T) {
	f.shield.Close()
	f.shield = openTestShield(t, f.shield.builder.opts)
}

// indexedDrops returns the number of packets that p has dropped without a search of the trie.
func indexedDrops(s *Shield, p netip.Prefix) uint32 {
	if n := s.tables.gen.cidrIndex.dropCounter(p); n != nil {
		return *n
	}
	return 0
}

// markedBits returns the number of marks in the index. A /24 sets two bits: one in the bitmap, and one for its class.
func markedBits(s *Shield) (n int) {
	for _, w := range s.tables.gen.cidrIndex.regions[bitmapV4Start:] {
		n += bits.OnesCount64(w)
	}
	return n
}

func lastAddr(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// For each prefix length, the first and last address of a blocked CIDR are dropped, and their neighbors pass.
func TestCIDROfAnyLengthCoversExactlyItsAddresses(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixture(t, nil)
	s := filter.shield
	for _, text := range []string{"170.170.170.170", "aaaa:aaaa:aaaa:aaaa:aaaa:aaaa:aaaa:aaaa"} {
		a := netip.MustParseAddr(text)
		for length := range a.BitLen() + 1 {
			p := netip.PrefixFrom(a, length).Masked()
			if isExactSize(p) {
				continue
			}

			must(t, s.Set(p, ScopeAll, noExpiry))
			for src, want := range map[netip.Addr]Reason{
				p.Addr().Prev():    PassNotBlocked,
				p.Addr():           DropCIDR,
				lastAddr(p):        DropCIDR,
				lastAddr(p).Next(): PassNotBlocked,
			} {
				if !src.IsValid() {
					continue
				}
				if got := filter.verdictFor(t, src.String()); got != want {
					t.Errorf("%s with %s blocked: got %s, want %s", src, p, got, want)
				}
			}

			// The index holds these lengths. The trie decides for the others.
			isIndexed := length >= 6
			if a.Is6() {
				isIndexed = length >= 22 && length <= 48
			}
			if got := indexedDrops(s, p); (got == 2) != isIndexed {
				t.Errorf("%s: the index counted %d drops, want both drops there: %t", p, got, isIndexed)
			}

			must(t, s.Remove(p))
			if got := filter.verdictFor(t, a.String()); got != PassNotBlocked {
				t.Errorf("after %s was removed: got %s, want %s", p, got, PassNotBlocked)
			}
			s.tables.gen.cidrIndex.clearStaleMarks(nil)
		}
	}
}

// Nested prefixes of even length are blocks, and those of odd length are exceptions.
func TestLongestOfNestedCIDRsDecides(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixture(t, nil)
	prefix := func(length int) netip.Prefix { return netip.PrefixFrom(netip.MustParseAddr("198.18.0.0"), length) }
	for length := 18; length < 32; length += 2 {
		must(t, filter.shield.Set(prefix(length), ScopeMX, noExpiry))
		must(t, filter.shield.Set(prefix(length+1), scopeException, noExpiry))
	}

	for length := 18; length < 31; length++ {
		src := lastAddr(prefix(length)) // is in no longer prefix
		want := DropCIDR
		if length%2 == 1 {
			want = PassHole
		}
		if got := filter.verdictFor(t, src.String()); got != want {
			t.Errorf("last address of %s: got %s, want %s", prefix(length), got, want)
		}
	}
}

// A removed CIDR leaves its marks in the index until about 256 regions are stale. Then all stale marks are cleared.
func TestMarksOfRemovedCIDRsAreCleared(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixture(t, nil)
	s := filter.shield
	setPermanent(t, s, "198.18.3.0/24", ScopeAll)

	// Without clearing, these prefixes in separate regions would leave two bits each, and 2000 in all.
	for i := range 1000 {
		p := netip.PrefixFrom(nthNetwork("10.0.0.0", 16, i).Addr(), 24)
		must(t, errors.Join(s.Set(p, ScopeMX, noExpiry), s.Remove(p)))
	}

	if n := markedBits(s); n > 600 {
		t.Errorf("%d bits are set for one prefix, want at most 600", n)
	}

	// A /8 covers so many regions that its removal clears the marks at once.
	wide := netip.MustParsePrefix("64.0.0.0/8")
	must(t, errors.Join(s.Set(wide, ScopeMX, noExpiry), s.Remove(wide)))
	if n := markedBits(s); n != 2 {
		t.Errorf("%d bits are set after a wide prefix was removed, want 2", n)
	}
	if got := filter.verdictFor(t, "198.18.3.7"); got != DropCIDR {
		t.Errorf("packet from the remaining prefix: got %s, want %s", got, DropCIDR)
	}
}

// While there are CIDR entries, an exact entry is found only if its region is marked.
func TestExactEntriesAreFoundBesideCIDRs(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixtureWith(t, Options{MaxExact: 4 * initialCapacity, MaxCIDRs: 10_000}, nil)
	var clients []netip.Prefix
	r := rand.New(rand.NewPCG(1, 2))
	// check blocks one more client of each address family, and checks all clients so far.
	check := func(when string) {
		t.Helper()
		v4 := netip.PrefixFrom(randomAddr(r, false), 32)
		v6 := netip.PrefixFrom(randomAddr(r, true), 64)
		for _, p := range []netip.Prefix{v4, v6} {
			must(t, filter.shield.Set(p, ScopeAll, noExpiry))
			clients = append(clients, p)
		}
		for _, p := range clients {
			if got := filter.verdictFor(t, p.Addr().String()); got != DropExact {
				t.Errorf("%s: %s gets %s, want %s", when, p, got, DropExact)
			}
		}
	}

	check("without networks")
	for _, network := range []string{"198.18.0.0/24", "2001:db8::/32"} {
		setPermanent(t, filter.shield, network, ScopeAll)
	}
	check("with networks")

	filter.restart(t)
	check("after a restart")
	must(t, filter.shield.growTable(familyV4, 2*initialCapacity))
	must(t, filter.shield.growTable(familyV6, 2*initialCapacity))
	check("after the exact tables have grown")

	blockSources(t, filter.shield, 4*minCIDRIndexCapacity, func(i uint32) netip.Prefix {
		return nthNetwork("10.0.0.0", 24, int(i))
	})
	check("after the index has grown")
	filter.shield.tables.gen.cidrIndex.clearStaleMarks(filter.shield.tables.cidrs.prefixes)
	check("after stale marks were cleared")

	// The marks of removed clients are cleared together with the Bloom filters.
	marked := markedBits(filter.shield)
	must(t, errors.Join(filter.shield.Remove(clients[0]), filter.shield.Remove(clients[1])))
	clients = clients[2:]
	filter.shield.tables.gen.exact[familyV4].rebuildBloom()
	filter.shield.tables.gen.exact[familyV6].rebuildBloom()
	if got := markedBits(filter.shield); got != marked-2 {
		t.Errorf("%d bits are set after two of %d became stale, want %d", got, marked, marked-2)
	}
	check("after the Bloom filters were rebuilt")
}

func TestCIDRIndexKeepsVerdictsAndDropsAcrossResizesAndRestarts(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixtureWith(t, Options{MaxCIDRs: 10_000}, nil)
	first := netip.MustParsePrefix("198.18.0.0/22")
	must(t, filter.shield.Set(first, ScopeAll, noExpiry))

	// check sends a packet from the first prefix. The index must drop and count it, and have a suitable capacity.
	var drops uint64
	check := func(when string, isWantedCapacity func(int) bool) {
		t.Helper()
		before := indexedDrops(filter.shield, first)
		if got := filter.verdictFor(t, "198.18.1.1"); got != DropCIDR {
			t.Fatalf("%s: got %s, want %s", when, got, DropCIDR)
		}
		drops++

		if r := mustLookup(t, filter.shield, first); r.Drops != drops {
			t.Fatalf("%s: the entry counts %d drops, want %d", when, r.Drops, drops)
		}
		if got := indexedDrops(filter.shield, first); got != before+1 {
			t.Fatalf("%s: the index counts %d drops, want %d", when, got, before+1)
		}
		index := filter.shield.tables.gen.cidrIndex
		if index.isFull() {
			t.Fatalf("%s: the index has %d used slots, want at most %d", when, index.usedSlots, index.capacity())
		}
		if !isWantedCapacity(index.capacity()) {
			t.Fatalf("%s: the index has capacity %d, want it to fit the entries", when, index.capacity())
		}
	}

	const n = 4 * minCIDRIndexCapacity
	small := func(c int) bool { return c < 2*minCIDRIndexCapacity }
	large := func(c int) bool { return c >= n }
	network := func(i uint32) netip.Prefix { return nthNetwork("10.0.0.0", 24, int(i)) }

	check("at first", small)
	blockSources(t, filter.shield, n, network)
	check("after growing", large)
	filter.restart(t)
	check("after a restart", large)
	must(t, filter.shield.Set(first, ScopeMX, noExpiry))
	check("after an update", large)

	for i := range uint32(n) {
		if i%64 == 0 && filter.verdictFor(t, network(i).Addr().String()) != DropCIDR {
			t.Fatalf("%s is not blocked", network(i))
		}
		must(t, filter.shield.Remove(network(i)))
	}
	runMaintenance(filter.shield)
	check("after shrinking", small)

	// Simulate so many drops that the agent drains the kernel's counter.
	*filter.shield.tables.gen.cidrIndex.dropCounter(first) += maxKernelDrops
	drops += maxKernelDrops
	filter.shield.tables.collectDrops(time.Now().Add(time.Hour))
	check("after draining the counter", small)
	if got := indexedDrops(filter.shield, first); got != 1 {
		t.Errorf("the index counts %d drops after draining, want 1", got)
	}

	filter.shield.Close()
	pinned, err := OpenPinned(filter.shield.builder.opts.Pins)
	must(t, err)
	defer pinned.Close()
	if r, _, err := pinned.Lookup(first); err != nil || r.Drops != drops {
		t.Errorf("without the agent: %d drops, want %d: %v", r.Drops, drops, err)
	}
}

// Exceptions that find no slot in the index must still apply, and they must survive its later resize.
func TestTrieDecidesWhereCIDRIndexIsFull(t *testing.T) {
	t.Parallel()
	filter := newVerdictFixtureWith(t, Options{MaxCIDRs: 10_000}, nil)
	s := filter.shield
	s.tables.cidrIndexFailed = true // prevents the resize

	setPermanent(t, s, "10.0.0.0/8", ScopeAll)
	exception := func(i int) netip.Prefix { // the first /24 of each /21, which leaves blocked addresses between them
		return netip.PrefixFrom(nthNetwork("10.0.0.0", 21, i).Addr(), 24)
	}
	const n = 3 * minCIDRIndexCapacity // more than there are slots
	for i := range n {
		must(t, s.Set(exception(i), scopeException, noExpiry))
	}

	check := func(when string, wantFull bool) {
		t.Helper()
		if got := s.tables.gen.cidrIndex.isFull(); got != wantFull {
			t.Fatalf("%s: isFull() = %t, want %t", when, got, wantFull)
		}
		for i := 0; i < n; i += 97 { // a sample
			p := exception(i)
			if got := filter.verdictFor(t, p.Addr().String()); got != PassHole {
				t.Errorf("%s: packet from %s: got %s, want %s", when, p, got, PassHole)
			}
			if got := filter.verdictFor(t, lastAddr(p).Next().String()); got != DropCIDR {
				t.Errorf("%s: packet from beside %s: got %s, want %s", when, p, got, DropCIDR)
			}
		}
	}

	check("before the resize", true)
	runMaintenance(s)
	check("after the resize", false)
}

// Deleted prefixes keep their slots, so a table that never has many entries must be rebuilt too.
func TestCIDRIndexIsRebuiltAfterManyDeletions(t *testing.T) {
	t.Parallel()
	s := openTestShield(t, Options{})
	// The index is rebuilt twice, and about 100 prefixes follow.
	for i := range 2*minCIDRIndexCapacity + 100 {
		p := nthNetwork("10.0.0.0", 22, i)
		must(t, errors.Join(s.Set(p, ScopeMX, noExpiry), s.Remove(p)))
	}

	if index := s.tables.gen.cidrIndex; index.usedSlots > 200 || index.capacity() != minCIDRIndexCapacity {
		t.Errorf("the index has capacity %d and %d used slots, want %d and at most 200",
			index.capacity(), index.usedSlots, minCIDRIndexCapacity)
	}
}

// While an exception replaces another of the same class, a lookup must find one of them, or the wider block would
// apply.
func TestExceptionHoldsDuringHandover(t *testing.T) {
	t.Parallel()
	s := openTestShield(t, Options{})
	wide := netip.MustParsePrefix("10.0.0.0/8")
	outer := netip.MustParsePrefix("10.1.0.0/22")
	inner := netip.MustParsePrefix("10.1.1.0/24")
	must(t, errors.Join(s.Set(wide, ScopeAll, noExpiry), s.Set(outer, scopeException, noExpiry)))

	// Separate the slots of the two exceptions by those of deleted ones, so that a lookup takes longer to read both.
	for i := range 8 {
		filler := nthNetwork("10.1.0.0", 25, i)
		must(t, s.Set(filler, scopeException, noExpiry))
		must(t, s.Remove(filler))
	}
	must(t, s.Set(inner, scopeException, noExpiry))

	done := make(chan error, 1)
	go func() {
		_, err := xdpProgram(s).Run(&ebpf.RunOptions{Data: synPacket("10.1.1.1"), Repeat: 1_000_000})
		done <- err
	}()

	// While the packets run, hand their address from the inner exception to the outer one and back.
	index := s.tables.gen.cidrIndex
	innerKey, _ := cidrKey(inner)
	for len(done) == 0 {
		index.assignEighths(innerKey, innerKey) // as if inner were removed
		index.assignEighths(innerKey, 0)        // as if it were added again
	}
	must(t, <-done)

	if r := mustLookup(t, s, wide); r.Drops > 0 {
		t.Errorf("the wider block dropped %d packets, want none", r.Drops)
	}
}

// A /64 can be left in the trie by a kill. The earlier program stays attached during the next start, and must drop it.
func TestStartKeepsEntryOfTrieVisibleToEarlierProgram(t *testing.T) {
	t.Parallel()
	client := netip.MustParsePrefix("2001:db8:1:2::/64")
	filter := newVerdictFixture(t, []Rule{{Prefix: netip.MustParsePrefix("3fff::/32"), Scope: ScopeAll}})
	word := filter.shield.tables.cidrs.prefixes[netip.MustParsePrefix("3fff::/32")]
	must(t, filter.shield.tables.putCIDR(client, entry{expiryAndScope: word}))

	earlier, err := xdpProgram(filter.shield).Clone()
	must(t, err)
	defer earlier.Close()
	filter.restart(t)

	filter.progs = map[string]*ebpf.Program{"xdp": earlier}
	if got := filter.runProgram(t, "xdp", synPacket("2001:db8:1:2::1")); got != DropCIDR {
		t.Errorf("the earlier program returns %s, want %s", got, DropCIDR)
	}
}

// An agent that is killed during a delete can leave a prefix only in the CIDR index. Pinned.Pass still unblocks an
// address in it.
func TestOfflineUnblockWithDamagedIndex(t *testing.T) {
	t.Parallel()
	p := netip.MustParsePrefix("10.0.0.0/8")
	filter := newVerdictFixture(t, []Rule{{Prefix: p, Scope: ScopeAll}})
	trie, key := filter.shield.tables.gen.cidrTable(p)
	must(t, trie.Delete(key))

	pinned, err := OpenPinned(filter.shield.builder.opts.Pins)
	must(t, err)
	defer pinned.Close()
	must(t, pinned.Pass(netip.MustParsePrefix("10.1.1.1/32"), noExpiry))
	if got := filter.verdictFor(t, "10.1.1.1"); got != PassNotBlocked {
		t.Errorf("packet after Pass: got %s, want %s", got, PassNotBlocked)
	}
}
