package bpf

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"sync/atomic"
)

// exactTable holds the blocked IPv4 addresses or IPv6 /64s. It is a cuckoo hash table with a Bloom filter, in memory
// that is shared with the BPF programs; c/exact_table.h describes their side.
//
// The table consists of lines, which are hash buckets of one cache line with a few slots. A key's hash selects two
// lines, and the key is in one of them. If both are full, an insert moves other keys to their alternate lines. The
// Bloom filter rules out most absent keys without reading any line.
//
// A key is an IPv4 address or the upper half of an IPv6 address, in network order. A value is a 32-bit word that packs
// the entry's expiry and scope (see c/maps.h), and is emptyWord only in an empty slot.
//
// The programs read the table while it is written, so every store is a single atomic word, and the order of the stores
// matters. The only writer holds the lock of the Shield.
type exactTable struct {
	v4          []shieldLineV4 // lines of an IPv4 table; a slot has the word in its upper half and the key below
	v6          []shieldLineV6 // lines of an IPv6 table; only one of v4 and v6 is set
	bloom       []uint64       // Bloom filter, with one 64-bit word per hash bucket
	regions     exactRegions   // bitmap of the CIDR index, which is checked before the Bloom filter
	dense       denseSet       // copy of an IPv4 table for packet floods
	seeds       shieldSeeds
	moveCounter *uint64 // a lookup in the kernel retries if this changes meanwhile

	tableCounts
}

// tableCounts is the part of an exactTable that is not in the kernel's memory.
type tableCounts struct {
	entryCount          int
	deletedSinceRebuild int // number of entries deleted since the Bloom filter was rebuilt
}

const (
	slotsV4 = len(shieldLineV4{}.Slot)
	slotsV6 = len(shieldLineV6{}.Key)

	emptyWord = 0 // no entry has this value, because each has a scope

	// maxCuckooSearch is the maximum number of hash buckets that makeRoom searches for an empty slot. A dozen suffice
	// at a load factor of three quarters.
	maxCuckooSearch = 400
)

func (t *exactTable) slotsPerLine() int {
	if t.v6 != nil {
		return slotsV6
	}
	return slotsV4
}

func (t *exactTable) lineCount() int { return len(t.bloom) }

// capacity returns the number of entries that a table of this size may hold, which is three quarters of its slots.
func capacity(lines, slots int) int { return lines * slots * 3 / 4 }

// linesFor returns the number of lines (hash buckets) that a table needs for the given number of entries. The minimum
// is 16, because in a smaller table both candidate buckets of a key are often full.
func linesFor(entries, slots int) int { return max(16, (entries*4+slots*3-1)/(slots*3)) }

func (t *exactTable) capacity() int { return capacity(t.lineCount(), t.slotsPerLine()) }

// newSeeds returns random seeds, which make the hash of a table unpredictable.
func newSeeds() shieldSeeds {
	var b [24]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never fails
	order := binary.LittleEndian

	// Mul and Odd must be odd.
	return shieldSeeds{AddLow: order.Uint64(b[:]), Mul: order.Uint64(b[8:]) | 1, Odd: order.Uint64(b[16:]) | 1}
}

// hashKey is the hash function of the exact-match tables. It must match hash_key() in c/exact_table.h.
func hashKey(s *shieldSeeds, key uint64) uint64 {
	h := (s.AddLow + key&0xffffffff) * (s.Mul + key>>32)
	h ^= h >> 32
	h *= s.Odd
	return h ^ h>>32
}

// keyLocation holds the two hash buckets that may contain a key, and the key's position in the Bloom filter.
type keyLocation struct {
	firstLine, secondLine int // indexes of the key's two hash buckets, which may be equal
	bloomWord             int
	bloomMask             uint64
}

// locate hashes a key. It must compute the same location as c/exact_table.h.
func (t *exactTable) locate(key uint64) keyLocation {
	hash := hashKey(&t.seeds, key)
	bloomHash := hash * 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio, which mixes the bits again
	lines := uint64(t.lineCount())

	// For a 32-bit x, x*lines>>32 is an index below lines. Four groups of six bits select the Bloom filter's bits.
	return keyLocation{
		firstLine:  int((hash >> 32) * lines >> 32),
		secondLine: int((hash & 0xffffffff) * lines >> 32),
		bloomWord:  int((bloomHash >> 32) * lines >> 32),
		bloomMask:  1<<(bloomHash&63) | 1<<(bloomHash>>6&63) | 1<<(bloomHash>>12&63) | 1<<(bloomHash>>18&63),
	}
}

// get returns the key in a slot and its packed expiry and scope, which is emptyWord if the slot is empty.
func (t *exactTable) get(line, slot int) (key uint64, word uint32) {
	if t.v6 != nil {
		bucket := &t.v6[line]
		return atomic.LoadUint64(&bucket.Key[slot]), atomic.LoadUint32(&bucket.Until[slot])
	}
	packed := atomic.LoadUint64(&t.v4[line].Slot[slot])
	return packed & 0xffffffff, uint32(packed >> 32)
}

// set writes an entry into a slot that is empty or already holds this key.
func (t *exactTable) set(line, slot int, key uint64, word uint32) {
	if t.v6 == nil {
		// Wherever the process is killed, the dense set has no block that the table lacks.
		t.dense.update(key, emptyWord)
		atomic.StoreUint64(&t.v4[line].Slot[slot], uint64(word)<<32|key)
		t.dense.update(key, word)
		return
	}

	// An IPv6 slot takes two stores. It stays empty while its key changes, so that no lookup pairs a key with the word
	// of another.
	bucket := &t.v6[line]
	if atomic.LoadUint64(&bucket.Key[slot]) != key {
		atomic.StoreUint32(&bucket.Until[slot], emptyWord)
		atomic.StoreUint64(&bucket.Key[slot], key)
	}
	atomic.StoreUint32(&bucket.Until[slot], word)
}

func (t *exactTable) erase(line, slot int) {
	if t.v6 != nil {
		atomic.StoreUint32(&t.v6[line].Until[slot], emptyWord)
		atomic.StoreUint64(&t.v6[line].Key[slot], 0) // c/fast_drop.h could otherwise miss the key in another slot
		return
	}
	atomic.StoreUint64(&t.v4[line].Slot[slot], 0)
}

// dropCounter returns the drop counter of a slot, which the BPF programs increment.
func (t *exactTable) dropCounter(line, slot int) *uint32 {
	if t.v6 != nil {
		return &t.v6[line].Drops[slot]
	}
	return &t.v4[line].Drops[slot]
}

// findFreeSlot returns the index of an empty slot in a line (hash bucket), or -1 if the line is full.
func (t *exactTable) findFreeSlot(line int) int {
	for i := range t.slotsPerLine() {
		if _, word := t.get(line, i); word == emptyWord {
			return i
		}
	}
	return -1
}

// findInLine returns the slot of a key in a line (hash bucket), or -1 if the key is not in it.
func (t *exactTable) findInLine(line int, key uint64) int {
	for i := range t.slotsPerLine() {
		if k, word := t.get(line, i); k == key && word != emptyWord {
			return i
		}
	}
	return -1
}

// prefetch loads the cache lines that an insert at this location will need. An insert stalls on memory three times,
// whereas the loads for many locations run in parallel. The returned sum only keeps the compiler from removing them.
func (t *exactTable) prefetch(at *keyLocation) uint64 {
	if t.v6 != nil {
		return t.bloom[at.bloomWord] + t.v6[at.firstLine].Key[0] + t.v6[at.secondLine].Key[0]
	}
	return t.bloom[at.bloomWord] + t.v4[at.firstLine].Slot[0] + t.v4[at.secondLine].Slot[0]
}

// mayContain reports whether the Bloom filter has the bits of a key.
func (t *exactTable) mayContain(at keyLocation) bool {
	return t.bloom[at.bloomWord]&at.bloomMask == at.bloomMask
}

// lookup returns the entry for a key.
func (t *exactTable) lookup(key uint64) (entry, bool) {
	line, slot, ok := t.find(key)
	if !ok {
		return entry{}, false
	}
	_, word := t.get(line, slot)
	return entry{word, uint64(atomic.LoadUint32(t.dropCounter(line, slot)))}, true
}

// find returns the line (hash bucket) and the slot that hold a key.
func (t *exactTable) find(key uint64) (line, slot int, ok bool) { return t.findAt(t.locate(key), key) }

// findAt is find for a key whose location is already known.
func (t *exactTable) findAt(at keyLocation, key uint64) (line, slot int, ok bool) {
	if !t.mayContain(at) {
		return 0, -1, false
	}
	return t.findInLines(at, key)
}

// findInLines is findAt without the check of the Bloom filter.
func (t *exactTable) findInLines(at keyLocation, key uint64) (line, slot int, ok bool) {
	if i := t.findInLine(at.firstLine, key); i >= 0 {
		return at.firstLine, i, true
	}
	i := t.findInLine(at.secondLine, key)
	return at.secondLine, i, i >= 0
}

// add inserts a key that is not yet in the table. It returns false if no slot can be freed, even by moving entries.
func (t *exactTable) add(key uint64, word, drops uint32) bool {
	return t.addAt(t.locate(key), key, word, drops)
}

// addAt is add for a key whose location is already known.
func (t *exactTable) addAt(at keyLocation, key uint64, word, drops uint32) bool {
	line := at.firstLine
	slot := t.findFreeSlot(at.firstLine)
	if slot < 0 {
		line = at.secondLine
		slot = t.findFreeSlot(line)
	}
	if slot < 0 {
		var ok bool
		line, slot, ok = t.makeRoom(at.firstLine, at.secondLine)
		if !ok {
			return false
		}
	}

	// Update the bitmap and the Bloom filter before the entry is written, because the BPF programs check them first.
	t.regions.mark(key)
	t.addToBloom(at)
	atomic.StoreUint32(t.dropCounter(line, slot), drops)
	t.set(line, slot, key, word)
	t.entryCount++
	return true
}

func (t *exactTable) addToBloom(at keyLocation) {
	if was := t.bloom[at.bloomWord]; was&at.bloomMask != at.bloomMask {
		atomic.StoreUint64(&t.bloom[at.bloomWord], was|at.bloomMask)
	}
}

// makeRoom frees a slot in one of two full hash buckets by cuckoo displacement, and returns that slot. It moves an
// entry to the entry's alternate bucket, which may require another entry to move first, and so on. It searches for the
// shortest such path and applies the moves from the end of the path backwards, so that every entry is in the table at
// all times.
func (t *exactTable) makeRoom(first, second int) (line, slot int, ok bool) {
	// The search is breadth-first. Its steps form a tree, in which each step points to its parent.
	const noParent = -1
	type step struct {
		line       int
		parent     int // index in steps
		parentSlot int // slot in the parent's line whose entry would move to this line
	}
	steps := append(make([]step, 0, maxCuckooSearch+slotsV4), step{first, noParent, 0}, step{second, noParent, 0})

	// isOnPath reports whether a line is that of step i or of one of its ancestors.
	isOnPath := func(i, line int) bool {
		for ; i != noParent; i = steps[i].parent {
			if steps[i].line == line {
				return true
			}
		}
		return false
	}

	for i := 0; i < len(steps) && len(steps) < maxCuckooSearch; i++ {
		current := steps[i]
		if freeSlot := t.findFreeSlot(current.line); freeSlot >= 0 {
			// Each move frees a slot in the parent's line, up to one of the two starting lines.
			for current.parent != noParent {
				parent := steps[current.parent]
				t.move(parent.line, current.parentSlot, current.line, freeSlot)
				freeSlot = current.parentSlot
				current = parent
			}
			return current.line, freeSlot, true
		}

		// This line is full too. Add a step for the alternate line of each of its entries.
		for slot := range t.slotsPerLine() {
			key, _ := t.get(current.line, slot)
			location := t.locate(key)
			alternate := location.firstLine
			if alternate == current.line {
				alternate = location.secondLine
			}
			if !isOnPath(i, alternate) {
				steps = append(steps, step{alternate, i, slot})
			}
		}
	}
	return 0, 0, false
}

// move copies an entry to an empty slot of its alternate hash bucket, increments the move counter so that concurrent
// lookups retry, and erases the old copy.
func (t *exactTable) move(fromLine, fromSlot, toLine, toSlot int) {
	key, word := t.get(fromLine, fromSlot)
	copiedDrops := atomic.LoadUint32(t.dropCounter(fromLine, fromSlot))
	atomic.StoreUint32(t.dropCounter(toLine, toSlot), copiedDrops)

	t.set(toLine, toSlot, key, word)
	atomic.AddUint64(t.moveCounter, 1)
	t.erase(fromLine, fromSlot)

	// Add the drops that were counted in the old slot during the move. Later increments of that slot are lost.
	if lateDrops := atomic.LoadUint32(t.dropCounter(fromLine, fromSlot)) - copiedDrops; lateDrops > 0 {
		atomic.AddUint32(t.dropCounter(toLine, toSlot), lateDrops)
	}
}

// remove erases a key and reports whether it was present.
func (t *exactTable) remove(key uint64) bool {
	at := t.locate(key)
	if !t.mayContain(at) {
		return false
	}

	// Erase the key from the dense set, and every copy of it from both of its lines.
	t.dense.update(key, emptyWord)
	found := false
	for _, line := range []int{at.firstLine, at.secondLine} {
		for i := t.findInLine(line, key); i >= 0; i = t.findInLine(line, key) {
			t.erase(line, i)
			found = true
		}
	}
	if !found {
		return false
	}

	// The key's bits stay in the Bloom filter, because other keys may share them. Rebuild it after many deletions.
	t.entryCount--
	t.deletedSinceRebuild++
	if t.deletedSinceRebuild > 4096 && t.deletedSinceRebuild > t.capacity()/4 {
		t.rebuildBloom()
	}
	return true
}

// rebuildBloom clears the bits of deleted entries in the Bloom filter and in the bitmap. The BPF programs may read both
// concurrently, because the bits of the remaining entries stay set throughout.
func (t *exactTable) rebuildBloom() {
	fresh := make([]uint64, len(t.bloom))
	t.forEach(func(_, _ int, key uint64, _ uint32) {
		at := t.locate(key)
		fresh[at.bloomWord] |= at.bloomMask
	})

	for i, w := range fresh {
		atomic.StoreUint64(&t.bloom[i], w)
	}
	t.regions.rebuild(t)
	t.deletedSinceRebuild = 0
}

// copyFrom inserts all entries of another table, without their drop counts.
func (t *exactTable) copyFrom(from *exactTable) error {
	failed := 0
	from.forEach(func(_, _ int, key uint64, word uint32) {
		if !t.add(key, word, 0) {
			failed++
		}
	})
	if failed > 0 {
		return fmt.Errorf("copy to the new BPF map: %d of %d entries did not fit", failed, from.entryCount)
	}
	return nil
}

// mergeDrops adds the drop counts of the source table to the matching entries in t. The source table must no longer be
// used by any BPF program.
func (t *exactTable) mergeDrops(from *exactTable) {
	from.forEach(func(line, slot int, key uint64, _ uint32) {
		if n := atomic.LoadUint32(from.dropCounter(line, slot)); n > 0 {
			if toLine, toSlot, ok := t.find(key); ok {
				atomic.AddUint32(t.dropCounter(toLine, toSlot), n)
			}
		}
	})
}

// forEach calls f for each entry.
func (t *exactTable) forEach(f func(line, slot int, key uint64, word uint32)) {
	for line := range t.lineCount() {
		for i := range t.slotsPerLine() {
			if key, word := t.get(line, i); word != emptyWord {
				f(line, i, key, word)
			}
		}
	}
}

// recountAndRepair counts the entries of a table that an earlier process wrote. If that process was killed while it
// moved an entry between buckets, the entry exists twice, and one copy is removed. recountAndRepair returns the number
// of repaired entries.
func (t *exactTable) recountAndRepair() (repaired int) {
	t.entryCount = 0
	t.deletedSinceRebuild = 0

	t.forEach(func(line, slot int, key uint64, _ uint32) {
		location := t.locate(key)
		foundLine, foundSlot, ok := t.findInLines(location, key)
		isMisplaced := line != location.firstLine && line != location.secondLine

		switch {
		case isMisplaced || !ok:
			// The entry is in the wrong hash bucket, where no lookup can find it, so it is erased. An interrupted write
			// cannot cause this.
			t.erase(line, slot)
			repaired++
		case foundLine != line || foundSlot != slot:
			// This is a duplicate. Lookups find the other copy first, so merge the drop counts and erase this one.
			drops := atomic.LoadUint32(t.dropCounter(line, slot))
			atomic.AddUint32(t.dropCounter(foundLine, foundSlot), drops)
			atomic.AddUint64(t.moveCounter, 1)
			t.erase(line, slot)
			repaired++
		default:
			// Lookups find this copy, so it stays. Its bits in the Bloom filter are restored if they are missing.
			t.entryCount++
			if !t.mayContain(location) {
				t.addToBloom(location)
				repaired++
			}
		}
	})

	// Deleted entries leave bits set in the Bloom filter, and the number of deletions is unknown after a restart.
	// Rebuild the filter if clearly more bits are set than expected for the number of entries. Each entry sets 4 random
	// bits of the 64 per line, so a given bit stays clear with a probability of exp(-4 * entries / bits).
	expected := 1 - math.Exp(-4*float64(t.entryCount)/float64(64*t.lineCount()))
	if t.bloomFillRatio() > 1.25*expected+0.01 {
		t.rebuildBloom()
	}
	return repaired
}

// bloomFillRatio returns the fraction of the Bloom filter's bits that are set.
func (t *exactTable) bloomFillRatio() float64 {
	n := 0
	for i := range t.bloom {
		n += bits.OnesCount64(atomic.LoadUint64(&t.bloom[i]))
	}
	return float64(n) / float64(64*t.lineCount())
}
