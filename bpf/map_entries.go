package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// Reading, writing and deleting one entry of one table. Only these methods of tables change maps and bookkeeping.

// exactTable returns the exact table for a prefix of an exact size, and its key there.
func (t *tables) exactTable(p netip.Prefix) (*exactTable, uint64) {
	return t.gen.exact(p.Addr().Is4()), exactKey(p)
}

// cidrTable returns the trie for a prefix, and its key there.
func (t *tables) cidrTable(p netip.Prefix) (m *ebpf.Map, key any) {
	if p.Addr().Is4() {
		return t.gen.maps[shieldMapCidrV4], cidrV4Key(p)
	}
	return t.gen.maps[shieldMapCidrV6], cidrV6Key(p)
}

func (t *tables) getExact(p netip.Prefix) (entry, bool) {
	x, key := t.exactTable(p)
	line, slot, ok := x.find(key)
	if !ok {
		return entry{}, false
	}
	_, word := x.get(line, slot)
	return entry{word, uint64(atomic.LoadUint32(x.drops(line, slot))) + t.carried[p]}, true
}

// getCIDR reads a prefix that cidrs.has. For any other one the trie would return the longest match.
func (t *tables) getCIDR(p netip.Prefix) (entry, bool, error) {
	m, key := t.cidrTable(p)
	var v shieldCidrValue
	err := m.Lookup(key, &v)
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return entry{}, false, nil
	}
	return entry{v.Until, v.Drops}, err == nil, err
}

// putExact writes an entry. If there is one, its drops stay and those of e are added.
func (t *tables) putExact(p netip.Prefix, e entry) error {
	x, key := t.exactTable(p)
	return t.putExactAt(p, e, x, key, x.placeOf(key))
}

func (t *tables) putExactAt(p netip.Prefix, e entry, x *exactTable, key uint64, at place) error {
	line, slot, ok := x.findAt(at, key)
	if ok {
		x.set(line, slot, key, e.word)
		t.addDrops(p, x.drops(line, slot), e.drops)
		return nil
	}
	if x.used >= t.maxExact {
		return full(t.maxExact, "raise the maximum of exact entries")
	}
	if x.used >= x.capacity() {
		return errNoRoom
	}
	few := e.drops
	if few > maxFewDrops {
		few = 0
	}
	if !x.addAt(at, key, e.word, uint32(few)) {
		return errNoRoom
	}
	if few != e.drops {
		t.carried[p] += e.drops
	}
	return nil
}

// maxFewDrops is how far a counter of 32 bits may get. The other half is room until the counters are emptied again.
const maxFewDrops = 1 << 31

func (t *tables) addDrops(p netip.Prefix, counter *uint32, n uint64) {
	if n >= maxFewDrops {
		t.carried[p] += n
		return
	}
	if n > 0 {
		atomic.AddUint32(counter, uint32(n))
	}
}

// collectDrops empties counters that have got far, once a minute. If one source sends 35 million packets a second, its
// counter goes from half full to full in a minute.
func (t *tables) collectDrops(now time.Time) {
	if now.Sub(t.collected) <= time.Minute {
		return
	}
	t.collected = now
	for _, c := range []struct {
		x      *exactTable
		prefix func(uint64) netip.Prefix
	}{
		{t.gen.v4, func(k uint64) netip.Prefix { return exactV4Prefix(uint32(k)) }},
		{t.gen.v6, exactV6Prefix},
	} {
		c.x.each(func(line, slot int, key uint64, _ uint32) {
			if n := c.x.drops(line, slot); atomic.LoadUint32(n) >= maxFewDrops {
				atomic.AddUint32(n, ^uint32(maxFewDrops-1))
				t.carried[c.prefix(key)] += maxFewDrops
			}
		})
	}
}

func (t *tables) deleteExact(p netip.Prefix) {
	x, key := t.exactTable(p)
	if x.remove(key) {
		delete(t.carried, p)
	}
}

func (t *tables) putCIDR(p netip.Prefix, e entry) error {
	m, key := t.cidrTable(p)
	isNew := !t.cidrs.has(p)
	// One place stays free: kernels before 6.13 refuse to change an entry of a trie that is full.
	if room := int(m.MaxEntries()) - 1; isNew && t.cidrs.count(p.Addr().Is4()) >= room {
		return full(room, "raise the maximum of CIDRs")
	}
	t.setNear(p) // before the entry: without these bits the programs would not look for it
	if err := put(m, key, &shieldCidrValue{Until: e.word, Drops: e.drops}, "raise the maximum of CIDRs"); err != nil {
		return err
	}
	if isNew {
		t.cidrs.add(p)
		t.tellCIDRs()
	}
	return nil
}

func (t *tables) deleteCIDR(p netip.Prefix) error {
	m, key := t.cidrTable(p)
	if err := m.Delete(key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
		return err
	}
	t.cidrs.remove(p)
	t.tellCIDRs()
	// A very wide prefix leaves many stale bits, so they are cleared at once. Those of others wait until a quarter is
	// stale.
	if t.cidrs.gone > 64+len(t.cidrs.all)/4 || p.Bits() < 16 {
		t.refreshNear()
	}
	return nil
}

// tellCIDRs tells the programs how many CIDRs there are. Without any they do not ask the tries.
func (t *tables) tellCIDRs() {
	atomic.StoreUint32(&t.gen.state.CidrsV4, uint32(t.cidrs.count(true)))
	atomic.StoreUint32(&t.gen.state.CidrsV6, uint32(t.cidrs.count(false)))
}

// setNear sets the bits of a prefix in cidr_near.
func (t *tables) setNear(p netip.Prefix) {
	near := t.gen.near
	eachNear(p, func(w int, mask uint64) {
		if was := near[w]; was&mask != mask {
			atomic.StoreUint64(&near[w], was|mask)
		}
	})
}

// refreshNear clears the bits of deleted CIDRs. The programs may read meanwhile: the bits of the others are set in each
// old word and in each new one.
func (t *tables) refreshNear() {
	near := t.gen.near
	fresh := make([]uint64, len(near))
	for p := range t.cidrs.all {
		eachNear(p, func(w int, mask uint64) { fresh[w] |= mask })
	}
	for i, w := range fresh {
		if near[i] != w {
			atomic.StoreUint64(&near[i], w)
		}
	}
	t.cidrs.gone = 0
}

func full(size int, text string) error {
	return hint(fmt.Errorf("%w (%d entries)", ErrFull, size), text+", or let blocks end earlier")
}

// put writes an entry into a map. ifFull is the hint for a map that has no room.
func put(m *ebpf.Map, key, e any, ifFull string) error {
	wait := 100 * time.Microsecond
	for {
		err := m.Put(key, e)
		switch {
		case errors.Is(err, unix.E2BIG), errors.Is(err, unix.ENOSPC):
			return full(int(m.MaxEntries()), ifFull)
		case errors.Is(err, unix.ENOMEM) && wait < 100*time.Millisecond:
			// The kernel refills the memory of its maps in the background, and a fast writer is faster. Wait for it.
			time.Sleep(wait)
			wait *= 2
		default:
			return err
		}
	}
}
