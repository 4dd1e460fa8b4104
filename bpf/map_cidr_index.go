package bpf

import (
	"encoding/binary"
	"iter"
	"math/bits"
	"net/netip"
	"sync/atomic"
)

// The CIDR index finds the longest blocked prefix that contains an address, with fewer cache misses than the kernel's
// LPM tries. The tries remain the authoritative copy, and decide whenever the index cannot. This file writes the index,
// and c/cidr_index.h reads it.
//
// The prefix lengths are divided into classes of four, such as /26 to /29. A prefix with the shortest length of its
// class is called a block, and its eighths have the longest. A block thus contains 15 possible prefixes, which are
// numbered like the nodes of a binary heap:
//
//	node 1      192.0.2.0/26                      the block
//	nodes 2-3   192.0.2.0/27 and 192.0.2.32/27
//	nodes 4-7   192.0.2.0/28 to 192.0.2.48/28
//	nodes 8-15  192.0.2.0/29 to 192.0.2.56/29     the eighths
//
// A hash table stores each prefix at the hash of its block. The prefix's key has a bit for each eighth that it owns,
// which means that it is the longest stored prefix of the block that covers the eighth. One search therefore answers
// for a whole class. The table consists of lines of four slots, each as large as a cache line.
//
// The programs first check the marks of the address's region, to learn which classes to search; see cidrRegions. They
// read all of this while it is written, so the order of the stores matters.

// cidrIndex points into the memory-mapped BPF maps of the CIDR index. A nil cidrIndex is empty and ignores changes.
type cidrIndex struct {
	regions cidrRegions
	header  *cidrHeader
	lines   []shieldLineV6 // the hash table, which has the same layout for both address families

	// usedSlots includes the slots of deleted prefixes, which are not reused, and one for each write that found no
	// slot.
	usedSlots   int
	staleWeight int // number of regions that deleted prefixes have left marked
}

// These constants match c/cidr_index.h.
const (
	cidrClasses   = 7                // they cover IPv4 prefixes from /6 to /32, and IPv6 from /22 to /48
	searchTrie    = 1 << cidrClasses // used like the bit of a class, for a prefix that is only in the trie
	maxCIDRLines  = 4                // number of consecutive lines that a search reads
	cidrBlockIPv4 = 1 << 50          // distinguishes IPv4 blocks from IPv6 blocks

	// From the highest bits to the lowest, a key holds the block, the node, and the eighths that the prefix owns.
	cidrKeyShift = 12
	nodeShift    = 8
	eighthsMask  = 0xff
)

// noCIDRKey is the key of an unused slot, and of a prefix that has no class.
const noCIDRKey = 0

// minCIDRIndexCapacity is the number of prefixes that the smallest table holds. It takes 64 kB.
const minCIDRIndexCapacity = 1 << 11

// openCIDRIndex returns the index in the memory of its two maps. If the maps are new, it writes the header.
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

// cidrHashSize returns the number of lines in the hash table for the given number of prefixes, which fill half of the
// slots. A search does not wrap around, so a few more lines follow the last one at which a search can start.
func cidrHashSize(capacity int) int { return (2*capacity+slotsV6-1)/slotsV6 + maxCIDRLines - 1 }

func (idx *cidrIndex) capacity() int { return int(idx.header.lines) * slotsV6 / 2 }

// isFull reports whether so many slots are used that searches become long.
func (idx *cidrIndex) isFull() bool { return idx.usedSlots > idx.capacity() }

// indexedBit is set in the packed expiry and scope of each live slot. Without it, an exception to a block, whose scope
// is 0, could look like a deleted prefix.
const indexedBit = 1 << 2

// put sets the packed expiry and scope of p, and resets its drop counter. If p gets no slot, its regions are marked so
// that the programs search the trie.
func (idx *cidrIndex) put(p netip.Prefix, word uint32) {
	if idx == nil {
		return
	}

	key, class := cidrKey(p)
	slot, hasSlot := idx.find(key)
	isNew := !hasSlot || *slot.key == noCIDRKey
	if key != noCIDRKey && isNew {
		idx.usedSlots++
	}

	if hasSlot {
		atomic.StoreUint32(slot.drops, 0)
		atomic.StoreUint32(slot.until, word|indexedBit)
		atomic.OrUint64(slot.key, key)
		idx.assignEighths(key, noCIDRKey)
	} else {
		class = searchTrie
	}

	// Mark the regions last, because the marks lead the programs to the slot.
	idx.regions.addClass(p, class)
	idx.regions.markCIDR(p)
}

// remove deletes p. The marks of its regions stay, because other prefixes may need them. A stale mark only costs the
// programs a search, so the marks are recomputed from the remaining prefixes once many may be stale.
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
	// Recomputing visits every prefix, so the more prefixes there are, the more stale marks are tolerated.
	if idx.staleWeight > 256+len(remaining)/4 {
		idx.clearStaleMarks(remaining)
	}
}

// cidrKey returns the key of p in the hash table, without any eighths, and the bit of its class. If p has no class, it
// returns noCIDRKey and searchTrie.
func cidrKey(p netip.Prefix) (key uint64, class uint8) {
	// Only the upper 48 bits of an IPv6 address are used. The address is shifted left by one bit, because the first
	// class has only three lengths, with 0 to 2 host bits.
	a := p.Addr().As16()
	source := binary.BigEndian.Uint64(a[:]) >> 16 << 1
	hostBits := 48 - p.Bits()
	if p.Addr().Is4() {
		source = cidrBlockIPv4 | uint64(binary.BigEndian.Uint32(a[12:]))<<1
		hostBits = 32 - p.Bits()
	}

	classIndex := (hostBits + 1) / 4
	if hostBits < 0 || classIndex >= cidrClasses {
		return noCIDRKey, searchTrie
	}

	// The three bits of source from shift on select the eighth. The block's identifier has the binary digits 100 in
	// their place, and zeros below, so that blocks of different classes differ.
	shift := 4 * classIndex
	block := (source>>shift&^0b111 | 0b100) << shift
	eighth := source >> shift & 0b111
	node := (8 + eighth) >> ((hostBits + 1) % 4) // one level up for each bit that p is shorter than an eighth
	return block<<cidrKeyShift | node<<nodeShift, 1 << classIndex
}

// A cidrSlot points to the fields of a slot in the hash table.
type cidrSlot struct {
	key   *uint64
	until *uint32 // packed expiry and scope, with indexedBit
	drops *uint32
}

// isLive reports whether the slot has a prefix that has not been deleted.
func (s cidrSlot) isLive() bool { return *s.until != 0 }

// slotsFor yields the slots that a search for key reads, up to and including the first unused one.
func (idx *cidrIndex) slotsFor(key uint64) iter.Seq[cidrSlot] {
	return func(yield func(cidrSlot) bool) {
		if idx == nil || key == noCIDRKey {
			return
		}

		hash := hashKey(&idx.header.seeds, key>>cidrKeyShift)
		start := int(hash >> 32 * uint64(idx.header.lines) >> 32) // scales the hash to the number of lines
		for i := range maxCIDRLines * slotsV6 {
			line := &idx.lines[start+i/slotsV6]
			slot := i % slotsV6
			isUnused := line.Key[slot] == noCIDRKey
			if !yield(cidrSlot{&line.Key[slot], &line.Until[slot], &line.Drops[slot]}) || isUnused {
				return
			}
		}
	}
}

// find returns the slot that has the given key, or else the unused slot in which it belongs. It returns false if there
// is neither.
func (idx *cidrIndex) find(key uint64) (s cidrSlot, ok bool) {
	for s := range idx.slotsFor(key) {
		if *s.key&^eighthsMask == key || *s.key == noCIDRKey {
			return s, true
		}
	}
	return s, false
}

// dropCounter returns the counter of the packets that p has dropped through the index, or nil if p is not in the table.
func (idx *cidrIndex) dropCounter(p netip.Prefix) *uint32 {
	key, _ := cidrKey(p)
	if s, ok := idx.find(key); ok && s.isLive() {
		return s.drops
	}
	return nil
}

// assignEighths gives each eighth of the block of key to the longest prefix that covers it. The prefix with the key
// except, which is about to be deleted, gets none.
func (idx *cidrIndex) assignEighths(key, except uint64) {
	var keys [16]*uint64 // by node; nil if the table lacks that prefix
	for s := range idx.slotsFor(key) {
		if *s.key>>cidrKeyShift == key>>cidrKeyShift && s.isLive() {
			keys[(*s.key>>nodeShift)%16] = s.key
		}
	}

	// Walk up from each eighth to the first node that has a prefix. Node 0 collects the eighths that have none.
	var owned [16]uint64
	for eighth := range 8 {
		node := 8 + eighth
		for node > 0 && (keys[node] == nil || *keys[node]&^eighthsMask == except) {
			node /= 2
		}
		owned[node] |= 1 << eighth
	}

	// Add eighths to their new owners before taking them from the old ones, so that a lookup always finds an owner.
	for node, k := range keys {
		if k != nil && owned[node]&^*k != 0 {
			atomic.OrUint64(k, owned[node])
		}
	}
	for node, k := range keys {
		if k != nil && *k&eighthsMask != owned[node] {
			atomic.AddUint64(&idx.header.handovers, 1) // a search that has missed both owners then uses the trie
			atomic.StoreUint64(k, *k&^eighthsMask|owned[node])
		}
	}
}

// clearStaleMarks clears the marks of deleted prefixes. The BPF programs may read the regions concurrently, because the
// marks of the given prefixes stay set throughout.
func (idx *cidrIndex) clearStaleMarks(prefixes map[netip.Prefix]uint32) {
	fresh := idx.regions.withoutCIDRs()
	for p := range prefixes {
		_, class := cidrKey(p)
		if idx.dropCounter(p) == nil { // p has no slot
			class = searchTrie
		}
		fresh.addClass(p, class)
		fresh.markCIDR(p)
	}

	for i, word := range fresh {
		if idx.regions[i] != word {
			atomic.StoreUint64(&idx.regions[i], word)
		}
	}
	idx.staleWeight = 0
}

// addDrops adds the drop counts of an earlier index; see dropsByKey.
func (idx *cidrIndex) addDrops(drops map[uint64]uint32) {
	for key, n := range drops {
		if s, ok := idx.find(key); ok && s.isLive() {
			atomic.AddUint32(s.drops, n)
		}
	}
}

// dropsByKey returns the drop counts of the live prefixes in the hash table of an index, by key without eighths.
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
