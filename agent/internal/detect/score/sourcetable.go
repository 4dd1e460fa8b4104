package score

import (
	"math/bits"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A sourceTable maps keys to records. The records are allocated in chunks that never move. The index is an
// open-addressing hash table. Each index entry holds a slot number and, in the remaining bits, part of the hash, so
// that a lookup rarely reads the record of another source.
//
// When the table is full, the clock algorithm evicts the next record that has not been used since the previous sweep. A
// source with an offence survives one sweep, and a source with accepted mail or a login survives three. A flood of
// unknown clients therefore does not evict regular senders.
type sourceTable struct {
	keys      keyCodec
	capacity  int
	used      int // number of slots in use
	clockHand int // next slot that the clock algorithm examines
	chunks    []*[recordsPerChunk]record
	lowKeys   []*[recordsPerChunk]uint64 // key.lo of each slot; used only if keys.ipv6Bits > 64
	index     []uint32                   // see indexEntry; 0 marks a free position
	slotBits  int
	dirty     dirtySet // slots with unsaved changes
	histories historyCache
	evicted   []key // evicted sources to delete from the state file
}

const recordsPerChunk = 4096

func (t *sourceTable) init(x keyCodec, limit int) {
	t.keys, t.capacity = x, limit
	t.slotBits = bits.Len(uint(t.capacity))
	t.index = make([]uint32, min(t.maxIndexSize(), 1024))
	t.histories.init(t.capacity)
}

// maxIndexSize returns the index size that gives a load factor of 80% when all slots are in use.
func (t *sourceTable) maxIndexSize() int { return t.capacity + t.capacity/4 + 8 }

func (t *sourceTable) recordAt(slot int) *record {
	return &t.chunks[slot/recordsPerChunk][slot%recordsPerChunk]
}

func (t *sourceTable) keyAt(slot int) key {
	k := key{hi: t.recordAt(slot).key}
	if t.lowKeys != nil {
		k.lo = t.lowKeys[slot/recordsPerChunk][slot%recordsPerChunk]
	}
	return k
}

// indexEntry returns the index entry for a slot whose key has hash h.
func (t *sourceTable) indexEntry(h uint64, slot int) uint32 {
	return uint32(h)<<t.slotBits | uint32(slot+1)
}

// find returns the index position and the slot of a key. If the key is missing, pos is the position at which to insert
// it.
func (t *sourceTable) find(k key, h uint64) (pos, slot int, ok bool) {
	tag, mask := uint32(h)<<t.slotBits, uint32(1)<<t.slotBits-1
	for i := bucket(h, len(t.index)); ; {
		w := t.index[i]
		if w == 0 {
			return i, 0, false
		}
		if w&^mask == tag {
			if slot = int(w&mask) - 1; t.keyAt(slot) == k {
				return i, slot, true
			}
		}
		if i++; i == len(t.index) {
			i = 0
		}
	}
}

func (t *sourceTable) lookup(k key) (slot int, ok bool) {
	_, slot, ok = t.find(k, t.keys.hash(k))
	return slot, ok
}

// get returns the slot, record and history of a source. r is nil if the source is not in the table.
func (t *sourceTable) get(k key) (slot int, r *record, hist *offenceHistory) {
	h := t.keys.hash(k)
	_, slot, ok := t.find(k, h)
	if !ok {
		return 0, nil, nil
	}
	return slot, t.recordAt(slot), t.histories.get(slot, h)
}

// insert creates a record for a key that is not in the table, and returns its slot.
func (t *sourceTable) insert(k key, at uint32) int {
	h := t.keys.hash(k)
	slot := t.used
	if t.used == t.capacity {
		slot = t.evict()
	} else {
		t.used++
		if (t.used)*4 > len(t.index)*3 {
			t.grow()
		}
		if slot/recordsPerChunk == len(t.chunks) {
			t.chunks = append(t.chunks, new([recordsPerChunk]record))
			t.dirty = append(t.dirty, newDirtySet(recordsPerChunk)...)
			if t.keys.ipv6Bits > 64 {
				t.lowKeys = append(t.lowKeys, new([recordsPerChunk]uint64))
			}
		}
	}
	*t.recordAt(slot) = record{key: k.hi, updatedAt: at, setsDay: uint8(at / 86400)}
	if t.lowKeys != nil {
		t.lowKeys[slot/recordsPerChunk][slot%recordsPerChunk] = k.lo
	}
	pos, _, _ := t.find(k, h)
	t.index[pos] = t.indexEntry(h, slot)
	return slot
}

// grow doubles the size of the index. It must be called before the new slot is filled.
func (t *sourceTable) grow() {
	n := min(2*len(t.index), t.maxIndexSize())
	if n == len(t.index) {
		return
	}
	t.index = make([]uint32, n)
	for slot := range t.used - 1 {
		h := t.keys.hash(t.keyAt(slot))
		i := bucket(h, n)
		for t.index[i] != 0 {
			if i++; i == n {
				i = 0
			}
		}
		t.index[i] = t.indexEntry(h, slot)
	}
}

// evict frees a slot and returns it. No record survives more than three sweeps of the clock hand.
func (t *sourceTable) evict() int {
	for {
		slot := t.clockHand
		if t.clockHand++; t.clockHand == t.capacity {
			t.clockHand = 0
		}
		r := t.recordAt(slot)
		if r.flags&clockCountMask != 0 {
			r.flags--
			continue
		}
		k := t.keyAt(slot)
		if r.flags&(flagStored|flagLegacy) != 0 {
			t.evicted = append(t.evicted, k)
		}
		t.removeFromIndex(k)
		t.histories.remove(slot, t.keys.hash(k))
		t.dirty.remove(slot)
		return slot
	}
}

// removeFromIndex deletes a key from the index, and shifts later entries of the probe sequence back to close the gap.
func (t *sourceTable) removeFromIndex(k key) {
	i, _, ok := t.find(k, t.keys.hash(k))
	if !ok {
		return
	}
	n, mask := len(t.index), uint32(1)<<t.slotBits-1
	for j := i; ; {
		if j++; j == n {
			j = 0
		}
		w := t.index[j]
		if w == 0 {
			break
		}
		first := bucket(t.keys.hash(t.keyAt(int(w&mask)-1)), n)
		if (j-first+n)%n >= (j-i+n)%n {
			t.index[i] = w
			i = j
		}
	}
	t.index[i] = 0
}

// getOrCreate returns the slot and record of a source, marks the source as used, and reports whether it is new.
// legitimate indicates accepted mail or a login.
func (t *sourceTable) getOrCreate(k key, h uint64, at uint32, legitimate bool) (slot int, r *record, isNew bool) {
	_, slot, found := t.find(k, h)
	if !found {
		slot = t.insert(k, at)
	}
	r = t.recordAt(slot)
	t.touch(slot, r, legitimate)
	return slot, r, !found
}

// touch marks a source as recently used. If legitimate is true, the source survives three eviction sweeps instead of
// one.
func (t *sourceTable) touch(slot int, r *record, legitimate bool) {
	if legitimate {
		r.flags |= clockCountMask
	} else if r.flags&clockCountMask == 0 {
		r.flags |= 1
	}
	t.dirty.add(slot)
}

// history returns the offenceHistory of a source, or nil if it has none.
func (t *sourceTable) history(slot int, h uint64, r *record) *offenceHistory {
	if r.flags&flagHistory == 0 {
		return nil
	}
	return t.histories.get(slot, h)
}

// countUnscored counts an event without points in the history of its source, if there is one. The counts help operators
// understand a verdict.
func (t *sourceTable) countUnscored(k key, h uint64, e *maillog.Event) {
	if countIndex[e.Kind] == 0 {
		return
	}
	if _, slot, ok := t.find(k, h); ok {
		if hist := t.history(slot, h, t.recordAt(slot)); hist != nil {
			hist.addEvents(e.Kind, min(max(e.Count, 1), maxEventsPerLine))
			t.dirty.add(slot)
		}
	}
}
