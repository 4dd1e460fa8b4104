package bpf

import (
	"errors"
	"math/bits"
	"math/rand/v2"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/cilium/ebpf"
)

// verdictFor returns the reason for a packet from src to port 25, using the shield's current program.
func (f *verdictFixture) verdictFor(t *testing.T, src string) Reason {
	t.Helper()
	f.progs = map[string]*ebpf.Program{"xdp": xdpProgram(f.shield)}
	reason, _ := f.run(t, "xdp", frame{src: src, port: 25}.bytes())
	return reason
}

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

func TestCIDROfAnyLengthCoversExactlyItsAddresses(t *testing.T) {
	filter := newVerdictFixture(t, nil)
	s := filter.shield
	for _, text := range []string{"170.170.170.170", "aaaa:aaaa:aaaa:aaaa:aaaa:aaaa:aaaa:aaaa"} {
		a := netip.MustParseAddr(text)
		for length := range a.BitLen() + 1 {
			p := netip.PrefixFrom(a, length).Masked()
			if isExactSize(p) {
				continue
			}

			must(t, s.Set(p, ScopeAll, time.Time{}))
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

func TestLongestOfNestedCIDRsDecides(t *testing.T) {
	filter := newVerdictFixture(t, nil)
	for length := 18; length < 32; length++ {
		p := netip.PrefixFrom(netip.MustParseAddr("198.18.0.0"), length)
		must(t, filter.shield.Set(p, uint8(1-length%2), time.Time{})) // blocks alternate with exceptions
	}

	for length := 18; length < 31; length++ {
		src := lastAddr(netip.PrefixFrom(netip.MustParseAddr("198.18.0.0"), length))
		if got, want := filter.verdictFor(t, src.String()), []Reason{DropCIDR, PassHole}[length%2]; got != want {
			t.Errorf("%s: got %s, want %s", src, got, want)
		}
	}
}

func TestMarksOfRemovedCIDRsAreCleared(t *testing.T) {
	filter := newVerdictFixture(t, nil)
	s := filter.shield
	must(t, s.Set(netip.MustParsePrefix("198.18.3.0/24"), ScopeAll, time.Time{}))
	for i := range 1000 {
		p := netip.PrefixFrom(netip.AddrFrom4([4]byte{10 + byte(i>>8), byte(i), 0, 0}), 24)
		must(t, errors.Join(s.Set(p, ScopeMX, time.Time{}), s.Remove(p)))
	}

	if n := markedBits(s); n > 600 {
		t.Errorf("%d bits are set for one prefix, want at most 600", n)
	}

	wide := netip.MustParsePrefix("64.0.0.0/8")
	must(t, errors.Join(s.Set(wide, ScopeMX, time.Time{}), s.Remove(wide)))
	if n := markedBits(s); n != 2 {
		t.Errorf("%d bits are set after a wide prefix was removed, want 2", n)
	}
	if got := filter.verdictFor(t, "198.18.3.7"); got != DropCIDR {
		t.Errorf("packet from the remaining prefix: got %s, want %s", got, DropCIDR)
	}
}

// While there are CIDR entries, an exact entry is found only if its region is marked.
func TestExactEntriesAreFoundBesideCIDRs(t *testing.T) {
	filter := newVerdictFixtureWith(t, Options{MaxExact: 4 * initialCapacity, MaxCIDRs: 10_000}, nil)
	var clients []netip.Prefix
	r := rand.New(rand.NewPCG(1, 2))
	check := func(when string) {
		t.Helper()
		v4 := netip.PrefixFrom(randomAddr(r, false), 32)
		v6 := netip.PrefixFrom(randomAddr(r, true), 64)
		for _, p := range []netip.Prefix{v4, v6} {
			must(t, filter.shield.Set(p, ScopeAll, time.Time{}))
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
		must(t, filter.shield.Set(netip.MustParsePrefix(network), ScopeAll, time.Time{}))
	}
	check("with networks")

	filter.restart(t)
	check("after a restart")
	must(t, filter.shield.growTable(true, 2*initialCapacity))
	must(t, filter.shield.growTable(false, 2*initialCapacity))
	check("after the exact tables have grown")

	blockSources(t, filter.shield, 4*minCIDRIndexCapacity, func(i uint32) netip.Prefix {
		return netip.PrefixFrom(addrV4(10<<24|i<<8), 24)
	})
	check("after the index has grown")
	filter.shield.tables.gen.cidrIndex.clearStaleMarks(filter.shield.tables.cidrs.prefixes)
	check("after stale marks were cleared")

	marked := markedBits(filter.shield)
	must(t, errors.Join(filter.shield.Remove(clients[0]), filter.shield.Remove(clients[1])))
	clients = clients[2:]
	filter.shield.tables.gen.v4.rebuildBloom()
	filter.shield.tables.gen.v6.rebuildBloom()
	if got := markedBits(filter.shield); got != marked-2 {
		t.Errorf("%d bits are set after two of %d became stale, want %d", got, marked, marked-2)
	}
	check("after the Bloom filters were rebuilt")
}

func TestCIDRIndexKeepsVerdictsAndDropsAcrossResizesAndRestarts(t *testing.T) {
	filter := newVerdictFixtureWith(t, Options{MaxCIDRs: 10_000}, nil)
	first := netip.MustParsePrefix("198.18.0.0/22")
	must(t, filter.shield.Set(first, ScopeAll, time.Time{}))
	var drops uint64
	check := func(when string, capacity func(int) bool) {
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
		if index := filter.shield.tables.gen.cidrIndex; index.isFull() || !capacity(index.capacity()) {
			t.Fatalf("%s: the index has capacity %d and %d used slots, want it to fit the entries",
				when, index.capacity(), index.usedSlots)
		}
	}

	const n = 4 * minCIDRIndexCapacity
	small := func(c int) bool { return c < 2*minCIDRIndexCapacity }
	large := func(c int) bool { return c >= n }
	network := func(i uint32) netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24)
	}

	check("at first", small)
	blockSources(t, filter.shield, n, network)
	check("after growing", large)
	filter.restart(t)
	check("after a restart", large)
	must(t, filter.shield.Set(first, ScopeMX, time.Time{}))
	check("after an update", large)

	for i := range uint32(n) {
		if i%64 == 0 && filter.verdictFor(t, network(i).Addr().String()) != DropCIDR {
			t.Fatalf("%s is not blocked", network(i))
		}
		must(t, filter.shield.Remove(network(i)))
	}
	filter.shield.ClockStepped()
	check("after shrinking", small)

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

func TestTrieDecidesWhereCIDRIndexIsFull(t *testing.T) {
	filter := newVerdictFixtureWith(t, Options{MaxCIDRs: 10_000}, nil)
	s := filter.shield
	s.tables.cidrIndexFailed = true // prevents the resize

	must(t, s.Set(netip.MustParsePrefix("10.0.0.0/8"), ScopeAll, time.Time{}))
	exception := func(i int) netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 5), byte(i << 3), 0}), 24)
	}
	const n = 3 * minCIDRIndexCapacity // more than there are slots
	for i := range n {
		must(t, s.Set(exception(i), 0, time.Time{}))
	}

	for _, full := range []bool{true, false} {
		if got := s.tables.gen.cidrIndex.isFull(); got != full {
			t.Fatalf("isFull() = %t, want %t", got, full)
		}
		for i := 0; i < n; i += 97 {
			p := exception(i)
			if got := filter.verdictFor(t, p.Addr().String()); got != PassHole {
				t.Errorf("full: %t: packet from %s: got %s, want %s", full, p, got, PassHole)
			}
			if got := filter.verdictFor(t, lastAddr(p).Next().String()); got != DropCIDR {
				t.Errorf("full: %t: packet from beside %s: got %s, want %s", full, p, got, DropCIDR)
			}
		}
		s.ClockStepped()
	}
}

// Deleted prefixes keep their slots, so a table that never has many entries must be rebuilt too.
func TestCIDRIndexIsRebuiltAfterManyDeletions(t *testing.T) {
	s := openTestShield(t, Options{})
	for i := range uint32(2*minCIDRIndexCapacity + 100) {
		p := netip.PrefixFrom(addrV4(10<<24|i<<10), 22)
		must(t, errors.Join(s.Set(p, ScopeMX, time.Time{}), s.Remove(p)))
	}

	if index := s.tables.gen.cidrIndex; index.usedSlots > 200 || index.capacity() != minCIDRIndexCapacity {
		t.Errorf("the index has capacity %d and %d used slots, want %d and at most 200",
			index.capacity(), index.usedSlots, minCIDRIndexCapacity)
	}
}

// While an exception replaces another of the same class, a lookup must find one of them, or the wider block would
// apply.
func TestExceptionHoldsDuringHandover(t *testing.T) {
	s := openTestShield(t, Options{})
	wide := netip.MustParsePrefix("10.0.0.0/8")
	outer := netip.MustParsePrefix("10.1.0.0/22")
	inner := netip.MustParsePrefix("10.1.1.0/24")
	must(t, errors.Join(s.Set(wide, ScopeAll, time.Time{}), s.Set(outer, 0, time.Time{})))
	for i := range uint32(8) { // separates the slots of the two exceptions, so that a lookup takes longer to read both
		must(t, s.Set(netip.PrefixFrom(addrV4(0x0a010000|i<<7), 25), 0, time.Time{}))
		must(t, s.Remove(netip.PrefixFrom(addrV4(0x0a010000|i<<7), 25)))
	}
	must(t, s.Set(inner, 0, time.Time{}))

	done := make(chan error)
	go func() {
		_, err := xdpProgram(s).Run(&ebpf.RunOptions{Data: frame{src: "10.1.1.1", port: 25}.bytes(), Repeat: 1_000_000})
		done <- err
	}()

	key, _ := cidrKey(inner)
	for index := s.tables.gen.cidrIndex; ; {
		select {
		case err := <-done:
			must(t, err)
			if r := mustLookup(t, s, wide); r.Drops > 0 {
				t.Errorf("the wider block dropped %d packets, want none", r.Drops)
			}
			return
		default:
			index.assignEighths(key, key)
			index.assignEighths(key, 0)
		}
	}
}

// A /64 can be left in the trie by a kill. The earlier program stays attached during the next start, and must drop it.
func TestStartKeepsEntryOfTrieVisibleToEarlierProgram(t *testing.T) {
	client := netip.MustParsePrefix("2001:db8:1:2::/64")
	filter := newVerdictFixture(t, []Rule{{Prefix: netip.MustParsePrefix("3fff::/32"), Scope: ScopeAll}})
	word := filter.shield.tables.cidrs.prefixes[netip.MustParsePrefix("3fff::/32")]
	must(t, filter.shield.tables.putCIDR(client, entry{expiryAndScope: word}))

	earlier, err := xdpProgram(filter.shield).Clone()
	must(t, err)
	defer earlier.Close()
	filter.restart(t)

	filter.progs = map[string]*ebpf.Program{"xdp": earlier}
	if got, _ := filter.run(t, "xdp", frame{src: "2001:db8:1:2::1", port: 25}.bytes()); got != DropCIDR {
		t.Errorf("the earlier program returns %s, want %s", got, DropCIDR)
	}
}

func TestOfflineUnblockWithDamagedIndex(t *testing.T) {
	p := netip.MustParsePrefix("10.0.0.0/8")
	for _, tt := range []struct {
		name   string
		damage func(tables *blockTables) error
		want   Reason
	}{
		// Releases up to 0.3.0 pin no regions, and their programs use only the tries.
		{"index is not pinned", func(tables *blockTables) error {
			tables.gen.cidrIndex.regions.addClass(p, searchTrie)
			return os.Remove(tables.gen.pinPath(pinName(cidrRegionsMap)))
		}, PassHole},
		{"agent was killed during a delete", func(tables *blockTables) error {
			trie, key := tables.gen.cidrTable(p)
			return trie.Delete(key)
		}, PassNotBlocked},
	} {
		t.Run(tt.name, func(t *testing.T) {
			filter := newVerdictFixture(t, []Rule{{Prefix: p, Scope: ScopeAll}})
			must(t, tt.damage(&filter.shield.tables))

			pinned, err := OpenPinned(filter.shield.builder.opts.Pins)
			must(t, err)
			defer pinned.Close()
			must(t, pinned.Pass(netip.MustParsePrefix("10.1.1.1/32"), time.Time{}))
			if got := filter.verdictFor(t, "10.1.1.1"); got != tt.want {
				t.Errorf("packet after Pass: got %s, want %s", got, tt.want)
			}
		})
	}
}
