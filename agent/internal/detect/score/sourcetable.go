package score

import (
	"math"
	"math/bits"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A sourceTable maps keys to records. The records are allocated in chunks that never move. The index is an
// open-addressing hash table. Each index entry holds a slot number and, in the remaining bits, part of the hash, so
// that a lookup rarely reads the record of another source.
//
// When the table is full, a new source replaces another; see eviction.go.
type sourceTable struct {
	keys      keyCodec
	capacity  int
	usedSlots int // number of slots in use
	protected int // number of records with useProtected
	clockHand int // next slot that the clock algorithm examines

	chunks     []*[recordsPerChunk]sourceRecord
	keyLowBits []*[recordsPerChunk]uint64 // last 64 bits of each slot's key; used only for IPv6 prefixes over /64

	index    []uint32 // open-addressing hash table of slot numbers; 0 marks a free position
	slotBits int

	dirty       dirtySet    // slots with unsaved changes
	saveOrder   []keyedSlot // dirty slots that the next saves take first; see drainDirty
	histories   historyCache
	evictedKeys []sourceKey // evicted sources whose records must still be deleted from the state file

	// unusable holds the state file keys and update times of the records for another IPv6 prefix length than the
	// configured one. They are not loaded, but expire.
	unusable    map[string]uint32
	expiredKeys []string // keys of unusable records that must still be deleted from the state file
}

const recordsPerChunk = 4096

func (t *sourceTable) init(keys keyCodec, limit int) {
	t.keys = keys
	t.capacity = limit
	t.slotBits = bits.Len(uint(t.capacity))
	t.index = make([]uint32, min(t.maxIndexSize(), 1024))
	t.histories.capacity = min(max(minHistories, limit/sourcesPerHistory), math.MaxUint16)
	t.unusable = map[string]uint32{}
}

// maxIndexSize returns the index size that gives a load factor of 80% when all slots are in use.
func (t *sourceTable) maxIndexSize() int { return t.capacity + t.capacity/4 + 8 }

func (t *sourceTable) recordAt(slot int) *sourceRecord {
	return &t.chunks[slot/recordsPerChunk][slot%recordsPerChunk]
}

func (t *sourceTable) keyAt(slot int) sourceKey {
	k := sourceKey{hi: t.recordAt(slot).key}
	if t.keyLowBits != nil {
		k.lo = t.keyLowBits[slot/recordsPerChunk][slot%recordsPerChunk]
	}
	return k
}

// find returns the index position and the slot of a key. If the key is missing, pos is the position at which to insert
// it.
func (t *sourceTable) find(k sourceKey) (pos, slot int, ok bool) {
	h := t.keys.hash(k)
	tag := uint32(h) << t.slotBits
	mask := uint32(1)<<t.slotBits - 1

	for i := bucketIndex(h, len(t.index)); ; {
		entry := t.index[i]
		if entry == 0 {
			return i, 0, false
		}
		if entry&^mask == tag {
			slot = int(entry&mask) - 1
			if t.keyAt(slot) == k {
				return i, slot, true
			}
		}

		i++
		if i == len(t.index) {
			i = 0
		}
	}
}

func (t *sourceTable) lookup(k sourceKey) (slot int, ok bool) {
	_, slot, ok = t.find(k)
	return slot, ok
}

// get returns the slot, record and history of a source. r is nil if the source is not in the table.
func (t *sourceTable) get(k sourceKey) (slot int, r *sourceRecord, hist *offenceHistory) {
	slot, ok := t.lookup(k)
	if !ok {
		return 0, nil, nil
	}
	return slot, t.recordAt(slot), t.history(t.recordAt(slot))
}

// insert creates a record for a key that is not in the table, and returns its slot.
func (t *sourceTable) insert(k sourceKey, at uint32) int {
	slot := t.usedSlots
	if t.usedSlots == t.capacity {
		slot = t.evict(at)
	} else {
		t.usedSlots++
		if t.usedSlots*4 > len(t.index)*3 {
			t.growIndex()
		}

		if slot/recordsPerChunk == len(t.chunks) {
			t.chunks = append(t.chunks, new([recordsPerChunk]sourceRecord))
			t.dirty = append(t.dirty, newDirtySet(recordsPerChunk)...)
			if t.keys.ipv6Bits > 64 {
				t.keyLowBits = append(t.keyLowBits, new([recordsPerChunk]uint64))
			}
		}
	}

	t.setRecord(slot, k, sourceRecord{key: k.hi, updatedAt: at, namesClearedDay: uint8(at / secondsPerDay)})
	t.setIndex(k, slot)
	return slot
}

// setIndex makes the index entry of a key refer to a slot. The entry holds the slot number plus one in the low bits,
// and part of the key's hash in the high bits.
func (t *sourceTable) setIndex(k sourceKey, slot int) {
	pos, _, _ := t.find(k)
	t.index[pos] = uint32(t.keys.hash(k))<<t.slotBits | uint32(slot+1)
}

// growIndex doubles the size of the hash index. It rehashes all used slots except the last, so it must be called after
// a new slot is reserved and before that slot is filled.
func (t *sourceTable) growIndex() {
	n := min(2*len(t.index), t.maxIndexSize())
	if n == len(t.index) {
		return
	}

	t.index = make([]uint32, n)
	for slot := range t.usedSlots - 1 {
		t.setIndex(t.keyAt(slot), slot)
	}
}

// vacate deletes the source in a slot. The caller must fill the slot again.
func (t *sourceTable) vacate(slot int) {
	r := t.recordAt(slot)
	k := t.keyAt(slot)
	if r.flags&(flagInStateFile|flagHasLegacyRecord) != 0 {
		t.evictedKeys = append(t.evictedKeys, k)
	}

	t.setUse(r, useIdle)
	t.removeFromIndex(k)
	t.removeHistory(r)
	t.dirty.remove(slot)
}

// remove deletes the source in a slot, and moves the source in the last used slot there.
func (t *sourceTable) remove(slot int) {
	t.vacate(slot)
	t.usedSlots--
	last := t.usedSlots
	if slot == last {
		return
	}

	k := t.keyAt(last)
	t.setIndex(k, slot)
	t.setRecord(slot, k, *t.recordAt(last))

	if hist := t.history(t.recordAt(slot)); hist != nil {
		hist.slot = uint32(slot)
	}
	if t.dirty.has(last) {
		t.dirty.remove(last)
		t.dirty.add(slot)
	}
}

func (t *sourceTable) setRecord(slot int, k sourceKey, r sourceRecord) {
	*t.recordAt(slot) = r
	if t.keyLowBits != nil {
		t.keyLowBits[slot/recordsPerChunk][slot%recordsPerChunk] = k.lo
	}
}

// removeFromIndex deletes a key from the index, and shifts later entries of the probe sequence back to close the gap.
func (t *sourceTable) removeFromIndex(k sourceKey) {
	gap, _, ok := t.find(k)
	if !ok {
		return
	}

	n := len(t.index)
	mask := uint32(1)<<t.slotBits - 1
	for j := gap; ; {
		j++
		if j == n {
			j = 0
		}

		entry := t.index[j]
		if entry == 0 {
			break
		}

		// An entry moves into the gap unless that would put it before the position that its hash selects.
		home := bucketIndex(t.keys.hash(t.keyAt(int(entry&mask)-1)), n)
		if (j-home+n)%n >= (j-gap+n)%n {
			t.index[gap] = entry
			gap = j
		}
	}
	t.index[gap] = 0
}

// getOrCreate returns the slot and record of a source, marks the source as recently used, and reports whether it is
// new.
func (t *sourceTable) getOrCreate(k sourceKey, at uint32) (slot int, r *sourceRecord, isNew bool) {
	slot, found := t.lookup(k)
	if !found {
		slot = t.insert(k, at)
	}

	r = t.recordAt(slot)
	t.touch(r)
	t.dirty.add(slot)
	return slot, r, !found
}

// countUnscoredEvent counts an event that carries no points, such as a lost connection, in the offence history of its
// source. It does nothing if the source has no history. The counts help operators understand a verdict.
func (t *sourceTable) countUnscoredEvent(k sourceKey, e *maillog.Event) {
	if !e.Kind.Has(maillog.Counted) {
		return
	}
	if slot, _, hist := t.get(k); hist != nil {
		hist.addEvents(e.Kind, eventCount(e))
		t.dirty.add(slot)
	}
}
