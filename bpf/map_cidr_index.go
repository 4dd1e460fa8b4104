package bpf

import (
	"encoding/binary"
	"iter"
	"math/bits"
	"net/netip"
	"sync/atomic"
)

// cidrIndex is the copy of the CIDR entries that the BPF programs search before the LPM tries; see c/cidr_index.h. A
// nil cidrIndex is empty and ignores changes.
type cidrIndex struct {
	regions cidrRegions
	header  *cidrHeader
	lines   []shieldLineV6

	usedSlots   int // including those of deleted prefixes, and one for each write that found no slot
	staleWeight int // number of regions that deleted prefixes have left marked
}

// These constants match c/cidr_index.h.
const (
	cidrClasses   = 7
	searchTrie    = 1 << cidrClasses
	maxCIDRLines  = 4
	cidrBlockIPv4 = 1 << 50
	cidrKeyShift  = 12
	eighthsMask   = 0xff
)

// minCIDRIndexCapacity is the number of prefixes that the smallest table holds. It takes 64 kB.
const minCIDRIndexCapacity = 1 << 11

// cidrHashSize returns the number of elements of the map cidr_hash for the given capacity, at which half of the slots
// are used. They are the lines at which a search can start, and those into which the last search extends.
func cidrHashSize(capacity int) int { return (2*capacity+slotsV6-1)/slotsV6 + maxCIDRLines - 1 }

func (idx *cidrIndex) capacity() int { return int(idx.header.lines) * slotsV6 / 2 }

// isFull reports whether so many slots are used that searches become long.
func (idx *cidrIndex) isFull() bool { return idx.usedSlots > idx.capacity() }

// openCIDRIndex returns the index in the memory of its two maps. It initializes new maps.
func openCIDRIndex(regions cidrRegions, lines []shieldLineV6) *cidrIndex {
	index := &cidrIndex{regions: regions, header: regions.header(), lines: lines}
	if h := index.header; h.lines == 0 {
		h.seeds = newSeeds()
		h.lines = uint32(len(index.lines) - (maxCIDRLines - 1))

		// With 4 to 8 regions for each prefix of the capacity, few unblocked sources pass the bitmap. A larger one
		// costs more in cache misses than it saves.
		bitmapBits := bits.Len(uint(index.capacity())) + 2
		h.shift = uint32(32 - min(maxBitmapBits, max(minBitmapBits, bitmapBits)))
	}
	return index
}

// cidrKey returns the key of p in the hash table, without any eighths, and the bit of its class. If p has no class, the
// key is 0 and the bit is searchTrie.
//
// The prefixes of a block are numbered like the nodes of a binary heap: 1 is the block, and 8 to 15 are its eighths.
func cidrKey(p netip.Prefix) (key uint64, class uint8) {
	a := p.Addr().As16()
	source := binary.BigEndian.Uint64(a[:]) >> 16 << 1
	hostBits := 48 - p.Bits()
	if p.Addr().Is4() {
		source = cidrBlockIPv4 | uint64(binary.BigEndian.Uint32(a[12:]))<<1
		hostBits = 32 - p.Bits()
	}

	classIndex := (hostBits + 1) / 4
	if hostBits < 0 || classIndex >= cidrClasses {
		return 0, searchTrie
	}

	block := (source>>(4*classIndex)&^7 | 4) << (4 * classIndex)
	node := (8 | source>>(4*classIndex)&7) >> ((hostBits + 1) % 4)
	return block<<cidrKeyShift | node<<8, 1 << classIndex
}

// A cidrSlot is a slot of the hash table. Its "until" word is 0 if its prefix was deleted.
type cidrSlot struct {
	key          *uint64
	until, drops *uint32
}

// slotsFor yields the slots that a search for key reads, up to and including the first unused one.
func (idx *cidrIndex) slotsFor(key uint64) iter.Seq[cidrSlot] {
	return func(yield func(cidrSlot) bool) {
		if idx == nil || key == 0 {
			return
		}

		hash := hashKey(&idx.header.seeds, key>>cidrKeyShift)
		start := int(hash >> 32 * uint64(idx.header.lines) >> 32)
		for i := range maxCIDRLines * slotsV6 {
			line := &idx.lines[start+i/slotsV6]
			slot := i % slotsV6
			isUnused := line.Key[slot] == 0
			if !yield(cidrSlot{&line.Key[slot], &line.Until[slot], &line.Drops[slot]}) || isUnused {
				return
			}
		}
	}
}

// find returns the slot that has the given key, or else the unused slot in which it belongs.
func (idx *cidrIndex) find(key uint64) (s cidrSlot, ok bool) {
	for s := range idx.slotsFor(key) {
		if *s.key&^eighthsMask == key || *s.key == 0 {
			return s, true
		}
	}
	return s, false
}

// dropCounter returns the counter of the packets that p has dropped through the index, or nil if p is not in the table.
func (idx *cidrIndex) dropCounter(p netip.Prefix) *uint32 {
	key, _ := cidrKey(p)
	if s, ok := idx.find(key); ok && *s.until != 0 {
		return s.drops
	}
	return nil
}

// indexedBit is set in each "until" word, because that of an exception could otherwise be 0.
const indexedBit = 1 << 2

// put sets the packed expiry and scope of p, and resets its counter.
func (idx *cidrIndex) put(p netip.Prefix, word uint32) {
	if idx == nil {
		return
	}

	key, class := cidrKey(p)
	slot, ok := idx.find(key)
	needsSlot := !ok || *slot.key == 0
	if key != 0 && needsSlot {
		idx.usedSlots++
	}

	if ok {
		atomic.StoreUint32(slot.drops, 0)
		atomic.StoreUint32(slot.until, word|indexedBit)
		atomic.OrUint64(slot.key, key)
		idx.assignEighths(key, 0)
	} else {
		class = searchTrie
	}

	idx.regions.addClass(p, class)
	idx.regions.setBits(p)
}

// assignEighths gives each eighth of the block of key to its longest prefix, other than the one with the key except.
func (idx *cidrIndex) assignEighths(key, except uint64) {
	var slots [16]*uint64 // by number of the prefix
	for s := range idx.slotsFor(key) {
		if *s.key>>cidrKeyShift == key>>cidrKeyShift && *s.until != 0 {
			slots[*s.key>>8&15] = s.key
		}
	}

	var owned [16]uint64
	for eighth := range 8 {
		node := 8 + eighth
		for node > 0 && (slots[node] == nil || *slots[node]&^eighthsMask == except) {
			node /= 2
		}
		owned[node] |= 1 << eighth
	}

	// Add eighths to their new owners before taking them from the old ones, so that a lookup always finds an owner.
	for node, k := range slots {
		if k != nil && owned[node]&^*k != 0 {
			atomic.OrUint64(k, owned[node])
		}
	}
	for node, k := range slots {
		if k != nil && *k&eighthsMask != owned[node] {
			atomic.AddUint64(&idx.header.handovers, 1)
			atomic.StoreUint64(k, *k&^eighthsMask|owned[node])
		}
	}
}

// remove deletes p. Its regions stay marked until enough marks are stale to justify a pass over the remaining prefixes.
func (idx *cidrIndex) remove(p netip.Prefix, remaining map[netip.Prefix]uint32) {
	if idx == nil {
		return
	}

	key, _ := cidrKey(p)
	if s, ok := idx.find(key); ok {
		idx.assignEighths(key, key)
		atomic.StoreUint32(s.until, 0)
	}

	forEachRegionRange(p, classesBits, func(_, n int) { idx.staleWeight += n })
	if idx.staleWeight > 256+len(remaining)/4 {
		idx.clearStaleMarks(remaining)
	}
}

// clearStaleMarks clears the marks of deleted prefixes. The BPF programs may read the regions concurrently, because the
// marks of the given prefixes stay set throughout.
func (idx *cidrIndex) clearStaleMarks(prefixes map[netip.Prefix]uint32) {
	fresh := idx.regions.withoutCIDRs()
	for p := range prefixes {
		_, class := cidrKey(p)
		if idx.dropCounter(p) == nil {
			class = searchTrie
		}
		fresh.addClass(p, class)
		fresh.setBits(p)
	}

	for i, w := range fresh {
		if idx.regions[i] != w {
			atomic.StoreUint64(&idx.regions[i], w)
		}
	}
	idx.staleWeight = 0
}

// addDrops adds the drop counts of an earlier index; see dropsByKey.
func (idx *cidrIndex) addDrops(drops map[uint64]uint32) {
	for key, n := range drops {
		if s, ok := idx.find(key); ok && *s.until != 0 {
			atomic.AddUint32(s.drops, n)
		}
	}
}

// dropsByKey returns the drop counts in the lines of an index.
func dropsByKey(lines []shieldLineV6) map[uint64]uint32 {
	drops := map[uint64]uint32{}
	for i := range lines {
		for slot, n := range &lines[i].Drops {
			if n > 0 && lines[i].Until[slot] != 0 {
				drops[lines[i].Key[slot]&^eighthsMask] = n
			}
		}
	}
	return drops
}
