package block

import (
	"encoding/binary"
	"hash/maphash"
)

// prefixIndex maps a prefix to its first record. It is a hash table with linear probing and a load factor of at most
// 3/4. The keys are stored in the records. Each slot also holds the hash, so that a search reads few records and
// growing reads none; records are rarely in the CPU cache. The hash is randomly seeded, because attackers choose the
// keys.
//
// The table is split into shards that grow independently, so that no caller has to wait while a million slots are
// rehashed.
type prefixIndex struct {
	seed        maphash.Seed
	shards      [1 << shardBits]indexShard
	prefixCount int

	// cache holds the results of recent searches, because adding an entry searches for the same prefixes about eight
	// times.
	cache      [256]cachedLookup
	generation uint64 // incremented whenever slots move, which invalidates the cache
}

// shardBits is the number of hash bits that select the shard. The remaining bits select the slot.
const shardBits = 6

// indexShard is one shard of a prefixIndex. Its number of slots is a power of two.
type indexShard struct {
	slots     []indexSlot
	usedSlots int
}

// indexSlot holds a 32-bit hash in its high half and a record ID in its low half. An empty slot is 0.
type indexSlot uint64

func (s indexSlot) recordID() uint32 { return uint32(s) }
func (s indexSlot) hash() uint32     { return uint32(s >> 32) }

func newIndexSlot(hash, node uint32) indexSlot { return indexSlot(hash)<<32 | indexSlot(node) }

// cachedLookup remembers the slot in which a prefix was found or would be inserted.
type cachedLookup struct {
	key        prefixKey
	slot       uint32 // slot position within the shard
	hash       uint32
	generation uint64
}

// cacheIndex returns the position of k in prefixIndex.cache.
func (k prefixKey) cacheIndex() uint8 {
	mix := k.lo ^ k.hi ^ uint64(k.bits)
	return uint8(mix ^ mix>>8)
}

func newPrefixIndex() prefixIndex {
	x := prefixIndex{seed: maphash.MakeSeed(), generation: 1}
	const minBits = 4
	all := make([]indexSlot, minBits<<shardBits)
	for i := range x.shards {
		x.shards[i].slots = all[i*minBits : (i+1)*minBits]
	}
	return x
}

func (idx *prefixIndex) shardFor(hash uint32) *indexShard { return &idx.shards[hash>>(32-shardBits)] }

func (idx *prefixIndex) hash(k prefixKey) uint32 {
	var b [17]byte
	binary.LittleEndian.PutUint64(b[:], k.hi)
	binary.LittleEndian.PutUint64(b[8:], k.lo)
	b[16] = k.bits
	return uint32(maphash.Bytes(idx.seed, b[:]))
}

// find returns the slot of k, or the empty slot where k would be added.
func (idx *prefixIndex) find(s *recordPool, k prefixKey) (*indexSlot, uint32) {
	last := &idx.cache[k.cacheIndex()]
	if last.key == k && last.generation == idx.generation {
		// Verify the cached slot, because another prefix may have been inserted there since.
		if at := &idx.shardFor(last.hash).slots[last.slot]; *at == 0 || at.hash() == last.hash && s.at(at.recordID()).hasKey(k) {
			return at, last.hash
		}
	}
	hash := idx.hash(k)
	slots := idx.shardFor(hash).slots
	mask := uint32(len(slots) - 1)
	for p := hash & mask; ; p = (p + 1) & mask {
		if at := &slots[p]; *at == 0 || at.hash() == hash && s.at(at.recordID()).hasKey(k) {
			*last = cachedLookup{k, p, hash, idx.generation}
			return at, hash
		}
	}
}

func (idx *prefixIndex) get(s *recordPool, k prefixKey) uint32 {
	at, _ := idx.find(s, k)
	return at.recordID()
}

// set makes i the first record of k. It reports whether k was not in the index before.
func (idx *prefixIndex) set(s *recordPool, k prefixKey, i uint32) bool {
	at, hash := idx.find(s, k)
	isNew := *at == 0
	if isNew {
		idx.prefixCount++
		if p := idx.shardFor(hash); p.reserveSlot() {
			idx.generation++
			at, _ = idx.find(s, k)
		}
	}
	*at = newIndexSlot(hash, i)
	return isNew
}

// reserveSlot makes room for one more prefix, growing the shard if necessary. It reports whether slots were moved.
func (shard *indexShard) reserveSlot() bool {
	shard.usedSlots++
	if shard.usedSlots*4 <= len(shard.slots)*3 {
		return false
	}
	old := shard.slots
	shard.slots = make([]indexSlot, 2*len(old))
	mask := uint32(len(shard.slots) - 1)
	for _, at := range old {
		if at == 0 {
			continue
		}
		p := at.hash() & mask
		for shard.slots[p] != 0 {
			p = (p + 1) & mask
		}
		shard.slots[p] = at
	}
	return true
}

// remove deletes k from the index. It uses backward-shift deletion, so there are no tombstones.
func (idx *prefixIndex) remove(s *recordPool, k prefixKey) {
	at, hash := idx.find(s, k)
	if *at == 0 {
		return
	}
	t := idx.shardFor(hash)
	t.usedSlots--
	idx.prefixCount--
	idx.generation++
	mask := uint32(len(t.slots) - 1)
	hole := idx.cache[k.cacheIndex()].slot // the slot that find has just cached
	for p := (hole + 1) & mask; t.slots[p] != 0; p = (p + 1) & mask {
		home := t.slots[p].hash() & mask
		if (p-home)&mask >= (p-hole)&mask { // moving the key back keeps it reachable from its home slot
			t.slots[hole] = t.slots[p]
			hole = p
		}
	}
	t.slots[hole] = 0
}

// each calls visit with the first record of every prefix, until visit returns false.
func (idx *prefixIndex) each(visit func(uint32) bool) {
	for i := range idx.shards {
		for _, at := range idx.shards[i].slots {
			if at != 0 && !visit(at.recordID()) {
				return
			}
		}
	}
}
