package block

import (
	"encoding/binary"
	"hash/maphash"
)

// index finds the first node of a prefix. It is a hash table with linear probing that is at most three quarters full. The keys
// are in the nodes. A slot has the hash too, so that a search reads few nodes, and growing none: their memory is seldom in the
// processor's cache. The hash has a random seed, because strangers choose the keys.
//
// The table has parts that grow one after the other. So nobody waits while the slots of a million prefixes are moved.
type index struct {
	seed  maphash.Seed
	parts [1 << partBits]part
	n     int

	// The results of the last searches. Adding an entry searches for the same prefixes some eight times.
	recent [256]looked
	moved  uint64 // how often slots were moved; results from before the last move are invalid
}

// partBits is how many bits of the hash choose the part. The other bits choose the slot.
const partBits = 6

// part is a part of the index. The number of slots is a power of two.
type part struct {
	slots []slot
	n     int
}

// slot has the low half of the hash in its high half, and the number of a node in its low half. 0: empty.
type slot uint64

func (s slot) node() uint32 { return uint32(s) }
func (s slot) hash() uint32 { return uint32(s >> 32) }

func slotOf(hash, node uint32) slot { return slot(hash)<<32 | slot(node) }

// looked is the slot where a prefix was found, or would be added.
type looked struct {
	key   pkey
	slot  uint32 // in its part
	hash  uint32
	moved uint64
}

// place returns where in index.recent the result for k is.
func (k pkey) place() uint8 {
	mix := k.lo ^ k.hi ^ uint64(k.bits)
	return uint8(mix ^ mix>>8)
}

func newIndex() index {
	x := index{seed: maphash.MakeSeed(), moved: 1}
	const least = 4
	all := make([]slot, least<<partBits)
	for i := range x.parts {
		x.parts[i].slots = all[i*least : (i+1)*least]
	}
	return x
}

func (x *index) part(hash uint32) *part { return &x.parts[hash>>(32-partBits)] }

func (x *index) hash(k pkey) uint32 {
	var b [17]byte
	binary.LittleEndian.PutUint64(b[:], k.hi)
	binary.LittleEndian.PutUint64(b[8:], k.lo)
	b[16] = k.bits
	return uint32(maphash.Bytes(x.seed, b[:]))
}

// find returns the slot of k, or the empty slot where k would be added.
func (x *index) find(s *nodes, k pkey) (*slot, uint32) {
	last := &x.recent[k.place()]
	if last.key == k && last.moved == x.moved {
		// Another prefix may have been added there in the meantime.
		if at := &x.part(last.hash).slots[last.slot]; *at == 0 || at.hash() == last.hash && s.at(at.node()).is(k) {
			return at, last.hash
		}
	}
	hash := x.hash(k)
	slots := x.part(hash).slots
	mask := uint32(len(slots) - 1)
	for p := hash & mask; ; p = (p + 1) & mask {
		if at := &slots[p]; *at == 0 || at.hash() == hash && s.at(at.node()).is(k) {
			*last = looked{k, p, hash, x.moved}
			return at, hash
		}
	}
}

func (x *index) get(s *nodes, k pkey) uint32 {
	at, _ := x.find(s, k)
	return at.node()
}

// set makes i the first node of k. It reports whether k is new.
func (x *index) set(s *nodes, k pkey, i uint32) bool {
	at, hash := x.find(s, k)
	isNew := *at == 0
	if isNew {
		x.n++
		if p := x.part(hash); p.add() {
			x.moved++
			at, _ = x.find(s, k)
		}
	}
	*at = slotOf(hash, i)
	return isNew
}

// add makes room for one more prefix. It reports whether that moved slots.
func (t *part) add() bool {
	if t.n++; t.n*4 <= len(t.slots)*3 {
		return false
	}
	old := t.slots
	t.slots = make([]slot, 2*len(old))
	mask := uint32(len(t.slots) - 1)
	for _, at := range old {
		if at == 0 {
			continue
		}
		p := at.hash() & mask
		for t.slots[p] != 0 {
			p = (p + 1) & mask
		}
		t.slots[p] = at
	}
	return true
}

// remove removes k. It moves up the keys behind it that probing has displaced, so that there are no tombstones.
func (x *index) remove(s *nodes, k pkey) {
	at, hash := x.find(s, k)
	if *at == 0 {
		return
	}
	t := x.part(hash)
	t.n--
	x.n--
	x.moved++
	mask := uint32(len(t.slots) - 1)
	hole := x.recent[k.place()].slot // where find found it
	for p := (hole + 1) & mask; t.slots[p] != 0; p = (p + 1) & mask {
		home := t.slots[p].hash() & mask
		if (p-home)&mask >= (p-hole)&mask { // this key may move into the hole
			t.slots[hole], hole = t.slots[p], p
		}
	}
	t.slots[hole] = 0
}

// each calls visit for the first node of every prefix, until visit returns false.
func (x *index) each(visit func(uint32) bool) {
	for i := range x.parts {
		for _, at := range x.parts[i].slots {
			if at != 0 && !visit(at.node()) {
				return
			}
		}
	}
}
