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
func (l *verdictFixture) verdictFor(t *testing.T, src string) Reason {
	t.Helper()
	l.progs = map[string]*ebpf.Program{"xdp": xdpProgram(l.shield)}
	reason, _ := l.run(t, "xdp", frame{src: src, port: 25}.bytes())
	return reason
}

func (l *verdictFixture) restart(t *testing.T) {
	l.shield.Close()
	l.shield = openTestShield(t, l.shield.builder.opts)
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
	l := newVerdictFixture(t, nil)
	s := l.shield
	for _, a := range []netip.Addr{netip.MustParseAddr("170.170.170.170"), netip.MustParseAddr("aaaa:aaaa:aaaa:aaaa:aaaa:aaaa:aaaa:aaaa")} {
		for length := range a.BitLen() + 1 {
			p := netip.PrefixFrom(a, length).Masked()
			if isExactSize(p) {
				continue
			}
			must(t, s.Set(p, ScopeAll, time.Time{}))
			for src, want := range map[netip.Addr]Reason{p.Addr(): DropCIDR, lastAddr(p): DropCIDR, p.Addr().Prev(): PassNotBlocked, lastAddr(p).Next(): PassNotBlocked} {
				if src.IsValid() && l.verdictFor(t, src.String()) != want {
					t.Errorf("%s with %s blocked: want %s", src, p, want)
				}
			}
			if indexed := a.Is4() && length >= 6 || a.Is6() && length >= 22 && length <= 48; indexed != (indexedDrops(s, p) == 2) {
				t.Errorf("%s: the index counted %d drops", p, indexedDrops(s, p))
			}
			must(t, s.Remove(p))
			if got := l.verdictFor(t, a.String()); got != PassNotBlocked {
				t.Errorf("after %s was removed: %s", p, got)
			}
			s.tables.gen.cidrIndex.clearStaleMarks(nil)
		}
	}
}

func TestLongestOfNestedCIDRsDecides(t *testing.T) {
	l := newVerdictFixture(t, nil)
	for length := 18; length < 32; length++ {
		must(t, l.shield.Set(netip.PrefixFrom(netip.MustParseAddr("198.18.0.0"), length), uint8(1-length%2), time.Time{}))
	}
	for length := 18; length < 31; length++ {
		src := lastAddr(netip.PrefixFrom(netip.MustParseAddr("198.18.0.0"), length))
		if got, want := l.verdictFor(t, src.String()), []Reason{DropCIDR, PassHole}[length%2]; got != want {
			t.Errorf("%s: got %s, want %s", src, got, want)
		}
	}
}

func TestMarksOfRemovedCIDRsAreCleared(t *testing.T) {
	l := newVerdictFixture(t, nil)
	s := l.shield
	must(t, s.Set(netip.MustParsePrefix("198.18.3.0/24"), ScopeAll, time.Time{}))
	for i := range 1000 {
		p := netip.PrefixFrom(netip.AddrFrom4([4]byte{10 + byte(i>>8), byte(i), 0, 0}), 24)
		must(t, errors.Join(s.Set(p, ScopeMX, time.Time{}), s.Remove(p)))
	}
	if n := markedBits(s); n > 600 {
		t.Errorf("%d bits are set for one prefix", n)
	}
	wide := netip.MustParsePrefix("64.0.0.0/8")
	must(t, errors.Join(s.Set(wide, ScopeMX, time.Time{}), s.Remove(wide)))
	if n, got := markedBits(s), l.verdictFor(t, "198.18.3.7"); n != 2 || got != DropCIDR {
		t.Errorf("after a wide prefix was removed: %d bits are set, and the remaining prefix gets %s", n, got)
	}
}

// While there are CIDR entries, an exact entry is found only if its region is marked.
func TestExactEntriesAreFoundBesideCIDRs(t *testing.T) {
	l := newVerdictFixtureWith(t, Options{MaxExact: 4 * initialCapacity, MaxCIDRs: 10_000}, nil)
	var clients []netip.Prefix
	r := rand.New(rand.NewPCG(1, 2))
	check := func(when string) {
		t.Helper()
		for _, p := range []netip.Prefix{netip.PrefixFrom(randomAddr(r, false), 32), netip.PrefixFrom(randomAddr(r, true), 64)} {
			must(t, l.shield.Set(p, ScopeAll, time.Time{}))
			clients = append(clients, p)
		}
		for _, p := range clients {
			if got := l.verdictFor(t, p.Addr().String()); got != DropExact {
				t.Errorf("%s: %s gets %s", when, p, got)
			}
		}
	}
	check("without networks")
	for _, network := range []string{"198.18.0.0/24", "2001:db8::/32"} {
		must(t, l.shield.Set(netip.MustParsePrefix(network), ScopeAll, time.Time{}))
	}
	check("with networks")
	l.restart(t)
	check("after a restart")
	must(t, errors.Join(l.shield.growTable(true, 2*initialCapacity), l.shield.growTable(false, 2*initialCapacity)))
	check("after the exact tables have grown")
	blockSources(t, l.shield, 4*minCIDRIndexCapacity, func(i uint32) netip.Prefix {
		return netip.PrefixFrom(addrV4(10<<24|i<<8), 24)
	})
	check("after the index has grown")
	l.shield.tables.gen.cidrIndex.clearStaleMarks(l.shield.tables.cidrs.prefixes)
	check("after stale marks were cleared")

	marked := markedBits(l.shield)
	must(t, errors.Join(l.shield.Remove(clients[0]), l.shield.Remove(clients[1])))
	clients = clients[2:]
	l.shield.tables.gen.v4.rebuildBloom()
	l.shield.tables.gen.v6.rebuildBloom()
	if got := markedBits(l.shield); got != marked-2 {
		t.Errorf("%d bits are set after two of %d became stale", got, marked)
	}
	check("after the Bloom filters were rebuilt")
}

func TestCIDRIndexKeepsVerdictsAndDropsAcrossResizesAndRestarts(t *testing.T) {
	l := newVerdictFixtureWith(t, Options{MaxCIDRs: 10_000}, nil)
	first := netip.MustParsePrefix("198.18.0.0/22")
	must(t, l.shield.Set(first, ScopeAll, time.Time{}))
	var drops uint64
	check := func(when string, capacity func(int) bool) {
		t.Helper()
		before := indexedDrops(l.shield, first)
		got := l.verdictFor(t, "198.18.1.1")
		drops++
		r, _, err := l.shield.Lookup(first)
		if got != DropCIDR || err != nil || r.Drops != drops || indexedDrops(l.shield, first) != before+1 {
			t.Fatalf("%s: %s, with %d drops, want %d, counted by the index: %v", when, got, r.Drops, drops, err)
		}
		if x := l.shield.tables.gen.cidrIndex; x.isFull() || !capacity(x.capacity()) {
			t.Fatalf("%s: capacity %d, %d slots used", when, x.capacity(), x.usedSlots)
		}
	}
	const n = 4 * minCIDRIndexCapacity
	small := func(c int) bool { return c < 2*minCIDRIndexCapacity }
	large := func(c int) bool { return c >= n }
	network := func(i uint32) netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24)
	}
	check("at first", small)
	blockSources(t, l.shield, n, network)
	check("after growing", large)
	l.restart(t)
	check("after a restart", large)
	must(t, l.shield.Set(first, ScopeMX, time.Time{}))
	check("after an update", large)
	for i := range uint32(n) {
		if i%64 == 0 && l.verdictFor(t, network(i).Addr().String()) != DropCIDR {
			t.Fatalf("%s is not blocked", network(i))
		}
		must(t, l.shield.Remove(network(i)))
	}
	l.shield.ClockStepped()
	check("after shrinking", small)

	*l.shield.tables.gen.cidrIndex.dropCounter(first) += maxKernelDrops
	drops += maxKernelDrops
	l.shield.tables.collectDrops(time.Now().Add(time.Hour))
	check("after draining the counter", small)
	if indexedDrops(l.shield, first) != 1 {
		t.Errorf("the counter is still %d", indexedDrops(l.shield, first))
	}

	l.shield.Close()
	pinned, err := OpenPinned(l.shield.builder.opts.Pins)
	must(t, err)
	defer pinned.Close()
	if r, _, err := pinned.Lookup(first); err != nil || r.Drops != drops {
		t.Errorf("without the agent: %d drops, want %d: %v", r.Drops, drops, err)
	}
}

func TestTrieDecidesWhereCIDRIndexIsFull(t *testing.T) {
	l := newVerdictFixtureWith(t, Options{MaxCIDRs: 10_000}, nil)
	s := l.shield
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
			t.Fatalf("isFull() = %v", got)
		}
		for i := 0; i < n; i += 97 {
			p := exception(i)
			if in, out := l.verdictFor(t, p.Addr().String()), l.verdictFor(t, lastAddr(p).Next().String()); in != PassHole || out != DropCIDR {
				t.Errorf("full: %v: got %s in %s and %s beside it", full, in, p, out)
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
	if x := s.tables.gen.cidrIndex; x.usedSlots > 200 || x.capacity() != minCIDRIndexCapacity {
		t.Errorf("capacity %d, %d slots used", x.capacity(), x.usedSlots)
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
			if r, _, err := s.Lookup(wide); err != nil || r.Drops > 0 {
				t.Errorf("%d packets were dropped: %v", r.Drops, err)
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
	l := newVerdictFixture(t, []Rule{{Prefix: netip.MustParsePrefix("3fff::/32"), Scope: ScopeAll}})
	must(t, l.shield.tables.putCIDR(client, entry{expiryAndScope: l.shield.tables.cidrs.prefixes[netip.MustParsePrefix("3fff::/32")]}))
	earlier, err := xdpProgram(l.shield).Clone()
	must(t, err)
	defer earlier.Close()
	l.restart(t)
	l.progs = map[string]*ebpf.Program{"xdp": earlier}
	if got, _ := l.run(t, "xdp", frame{src: "2001:db8:1:2::1", port: 25}.bytes()); got != DropCIDR {
		t.Errorf("got %s", got)
	}
}

func TestOfflineUnblockWithDamagedIndex(t *testing.T) {
	p := netip.MustParsePrefix("10.0.0.0/8")
	for _, c := range []struct {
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
		t.Run(c.name, func(t *testing.T) {
			l := newVerdictFixture(t, []Rule{{Prefix: p, Scope: ScopeAll}})
			must(t, c.damage(&l.shield.tables))
			pinned, err := OpenPinned(l.shield.builder.opts.Pins)
			must(t, err)
			defer pinned.Close()
			must(t, pinned.Pass(netip.MustParsePrefix("10.1.1.1/32"), time.Time{}))
			if got := l.verdictFor(t, "10.1.1.1"); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}
