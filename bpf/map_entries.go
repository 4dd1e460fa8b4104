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

// This file reads, writes and deletes single blocklist entries. No other methods of blockTables modify the BPF maps or
// the in-memory state that mirrors them.
//
// An entry is either in an exact-match table, a hash table for IPv4 /32s or IPv6 /64s, or in an LPM trie, with a copy
// in the CIDR index. map_tables.go decides which. The programs count the packets that each entry drops, but the hash
// tables have only 32 bits for that. Large counts are therefore moved elsewhere; see collectDrops.

// exactTable returns the exact-match hash table and the key for an IPv4 /32 or IPv6 /64.
func (g *generation) exactTable(p netip.Prefix) (*exactTable, uint64) {
	return g.exact[familyOf(p)], exactKey(p)
}

// cidrTable returns the trie and the key for a prefix.
func (g *generation) cidrTable(p netip.Prefix) (m *ebpf.Map, key any) {
	if p.Addr().Is4() {
		return g.maps[shieldMapCidrV4], cidrV4Key(p)
	}
	return g.maps[shieldMapCidrV6], cidrV6Key(p)
}

// getExact reads the entry of an IPv4 /32 or IPv6 /64 from the exact-match table.
func (t *blockTables) getExact(p netip.Prefix) (entry, bool) {
	table, key := t.gen.exactTable(p)
	e, found := table.lookup(key)
	if found {
		e.drops += t.overflowDrops[p]
	}
	return e, found
}

// getCIDR reads the entry for exactly p from the LPM trie, and adds the drops that the CIDR index has counted.
func (t *blockTables) getCIDR(p netip.Prefix) (entry, bool, error) {
	if !t.cidrs.has(p) {
		return entry{}, false, nil // the trie would return the entry of a wider prefix
	}

	trie, key := t.gen.cidrTable(p)
	var value shieldCidrValue
	err := trie.Lookup(key, &value)
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return entry{}, false, nil
	}
	if err != nil {
		return entry{}, false, err
	}

	if n := t.gen.cidrIndex.dropCounter(p); n != nil {
		value.Drops += uint64(atomic.LoadUint32(n))
	}
	return entry{value.Until, value.Drops}, true, nil
}

// putExact writes an entry to the exact-match table. If the entry exists, e.drops is added to its drop count. It
// returns errNoRoom if the table must grow first, and ErrFull if it may not grow any further.
func (t *blockTables) putExact(p netip.Prefix, e entry) error {
	table, key := t.gen.exactTable(p)
	return t.putExactAt(p, e, table.locate(key))
}

// putExactAt is putExact for a prefix whose location in the table is already known.
func (t *blockTables) putExactAt(p netip.Prefix, e entry, at keyLocation) error {
	table, key := t.gen.exactTable(p)
	line, slot, ok := table.findAt(at, key)
	if ok {
		table.set(line, slot, key, e.expiryAndScope)
		t.addDrops(p, table.dropCounter(line, slot), e.drops)
		return nil
	}

	if table.entryCount >= t.maxExactEntries {
		return tableFullError(t.maxExactEntries, shortenBlocksHint)
	}
	if table.entryCount >= table.capacity() {
		return errNoRoom
	}

	// A count that is too large for the kernel's counter starts in overflowDrops.
	isTooLarge := e.drops > maxKernelDrops
	kernelDrops := uint32(e.drops)
	if isTooLarge {
		kernelDrops = 0
	}
	if !table.addAt(at, key, e.expiryAndScope, kernelDrops) {
		return errNoRoom
	}
	if isTooLarge {
		t.overflowDrops[p] += e.drops
	}
	return nil
}

func (t *blockTables) deleteExact(p netip.Prefix) {
	table, key := t.gen.exactTable(p)
	if table.remove(key) {
		delete(t.overflowDrops, p)
	}
}

// putCIDR writes an entry to the trie and the CIDR index. The trie gets the whole drop count.
func (t *blockTables) putCIDR(p netip.Prefix, e entry) error {
	trie, key := t.gen.cidrTable(p)
	isNew := !t.cidrs.has(p)

	// Keep one slot free, because kernels before 6.13 cannot update an entry of a full trie.
	if limit := int(trie.MaxEntries()) - 1; isNew && t.cidrs.counts[familyOf(p)] >= limit {
		return tableFullError(limit, shortenBlocksHint)
	}

	value := shieldCidrValue{Until: e.expiryAndScope, Drops: e.drops}
	if err := putMapEntry(trie, key, &value, shortenBlocksHint); err != nil {
		return err
	}

	t.gen.cidrIndex.put(p, e.expiryAndScope)
	t.cidrs.put(p, e.expiryAndScope)
	t.storeCIDRCounts()
	return nil
}

func (t *blockTables) deleteCIDR(p netip.Prefix) error {
	trie, key := t.gen.cidrTable(p)
	if err := deleteMapEntry(trie, key); err != nil {
		return err
	}

	t.cidrs.remove(p)
	t.storeCIDRCounts()
	t.gen.cidrIndex.remove(p, t.cidrs.prefixes)
	return nil
}

// storeCIDRCounts writes the number of IPv4 and IPv6 CIDR entries to the BPF map "state", so that the BPF programs can
// skip an empty trie.
func (t *blockTables) storeCIDRCounts() {
	atomic.StoreUint32(&t.gen.state.CidrsV4, uint32(t.cidrs.counts[familyV4]))
	atomic.StoreUint32(&t.gen.state.CidrsV6, uint32(t.cidrs.counts[familyV6]))
}

// maxKernelDrops is the threshold at which collectDrops moves the value of a 32-bit drop counter from the kernel to
// user space. It is half of the counter's range, so that the counter does not overflow before it is collected.
const maxKernelDrops = 1 << 31

// addDrops adds n to the drop count of p, which has the given counter in an exact-match table.
func (t *blockTables) addDrops(p netip.Prefix, counter *uint32, n uint64) {
	if n >= maxKernelDrops {
		t.overflowDrops[p] += n
		return
	}
	if n > 0 {
		atomic.AddUint32(counter, uint32(n))
	}
}

// collectDrops empties the kernel's 32-bit drop counters before they overflow. It does so once a minute, which is often
// enough, because one source would have to send 35 million packets per second to overflow a counter in between.
func (t *blockTables) collectDrops(now time.Time) {
	if now.Sub(t.dropsCollectedAt) <= time.Minute {
		return
	}
	t.dropsCollectedAt = now

	// The counts of exact-match entries move to overflowDrops.
	for family, table := range t.gen.exact {
		table.forEach(func(line, slot int, key uint64, _ uint32) {
			if counter := table.dropCounter(line, slot); atomic.LoadUint32(counter) >= maxKernelDrops {
				atomic.AddUint32(counter, ^uint32(maxKernelDrops-1)) // subtracts maxKernelDrops
				t.overflowDrops[exactPrefix(family, key)] += maxKernelDrops
			}
		})
	}

	// Rewriting a CIDR entry moves its count from the index to the 64-bit counter in the trie.
	for p, word := range t.cidrs.prefixes {
		if counter := t.gen.cidrIndex.dropCounter(p); counter != nil && atomic.LoadUint32(counter) >= maxKernelDrops {
			if e, found, _ := t.getCIDR(p); found {
				_ = t.putCIDR(p, entry{word, e.drops}) // after an error, the count stays in the index
			}
		}
	}
}

// shortenBlocksHint is the hint for a full blocklist map.
const shortenBlocksHint = "remove some blocks, or use shorter block durations"

func tableFullError(capacity int, hint string) error {
	return withHint(fmt.Errorf("%w (capacity %d)", ErrFull, capacity), hint)
}

// putMapEntry writes an entry to a BPF map. If the map is full, it returns ErrFull with the hint ifFull.
func putMapEntry(m *ebpf.Map, key, value any, ifFull string) error {
	wait := 100 * time.Microsecond
	for {
		err := m.Put(key, value)
		switch {
		case errors.Is(err, unix.E2BIG), errors.Is(err, unix.ENOSPC):
			return tableFullError(int(m.MaxEntries()), ifFull)
		case errors.Is(err, unix.ENOMEM) && wait < 100*time.Millisecond:
			// The kernel refills its map allocator in the background, and a fast writer can exhaust it. Back off and
			// retry.
			time.Sleep(wait)
			wait *= 2
		default:
			return err
		}
	}
}

// deleteMapEntry deletes an entry from a BPF map. It succeeds if there is no such entry.
func deleteMapEntry(m *ebpf.Map, key any) error {
	if err := m.Delete(key); !errors.Is(err, ebpf.ErrKeyNotExist) {
		return err
	}
	return nil
}
