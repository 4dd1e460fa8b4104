package score

import (
	"math"
	"math/bits"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A sourceTable maps the key of each source (an IPv4 address or an IPv6 network) to its record. It is consulted for
// most log lines and may hold a million sources, so it does without a Go map.
//
// The records are numbered by slots, from 0 to usedSlots-1, and are allocated in chunks that never move. The index
// leads from a key to its slot. It is a hash table with linear probing, whose entries have two parts:
//
//	| tag: part of the key's hash | slot + 1, in the lowest slotBits bits |
//
// The tag lets a lookup pass the entries of other sources without reading their records.
//
// When the table is full, a new source replaces another; see table_eviction.go.
type sourceTable struct {
	keys      keyCodec
	capacity  int
	usedSlots int // number of slots in use
	protected int // number of records with useProtected
	clockHand int // next slot that the clock algorithm examines

	chunks     []*[recordsPerChunk]sourceRecord
	keyLowBits []*[recordsPerChunk]uint64 // last 64 bits of each slot's key; used only for IPv6 prefixes over /64

	index    []uint32 // see above; freeEntry marks a free position
	slotBits int      // bits of an index entry that hold the slot

	dirty       dirtySet    // slots with unsaved changes
	saveOrder   []keyedSlot // dirty slots that the next saves take first; see drainDirty
	histories   historyCache
	evictedKeys []sourceKey // evicted sources whose records must still be deleted from the state file

	// unusable holds the state file keys and update times of the records for another IPv6 prefix length than the
	// configured one. They are not loaded, but expire.
	unusable    map[string]uint32
	expiredKeys []string // keys of unusable records that must still be deleted from the state file
}

const (
	recordsPerChunk = 4096
	freeEntry       = 0
)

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

// slotOf returns the slot to which an index entry refers.
func (t *sourceTable) slotOf(entry uint32) int { return int(entry&(1<<t.slotBits-1)) - 1 }

// find returns the index position and the slot of a key. If the key is missing, pos is the position at which to insert
// it.
func (t *sourceTable) find(k sourceKey) (pos, slot int, ok bool) {
	h := t.keys.hash(k)
	tag := uint32(h) << t.slotBits

	for pos = bucketIndex(h, len(t.index)); t.index[pos] != freeEntry; pos = t.nextPos(pos) {
		entry := t.index[pos]
		hasSameTag := (entry^tag)>>t.slotBits == 0
		if hasSameTag && t.keyAt(t.slotOf(entry)) == k {
			return pos, t.slotOf(entry), true
		}
	}
	return pos, 0, false
}

// nextPos returns the index position that a search tries after pos.
func (t *sourceTable) nextPos(pos int) int {
	if pos+1 == len(t.index) {
		return 0
	}
	return pos + 1
}

func (t *sourceTable) lookup(k sourceKey) (slot int, ok bool) {
	_, slot, ok = t.find(k)
	return slot, ok
}

// get returns the slot, record and history of a source. r is nil if the source is not in the table, and hist is nil if
// it has no history.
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
		if t.usedSlots*4 > len(t.index)*3 { // the index is over three quarters full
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

// setIndex makes the index entry of a key refer to a slot.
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
	if r.flags&flagInStateFile != 0 {
		t.evictedKeys = append(t.evictedKeys, k)
	}

	t.setUse(r, useIdle)
	t.removeFromIndex(k)
	t.removeHistory(r)
	t.dirty.remove(slot)
}

// remove deletes the source in a slot. To keep the used slots contiguous, it moves the last source there.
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
	for pos := t.nextPos(gap); t.index[pos] != freeEntry; pos = t.nextPos(pos) {
		entry := t.index[pos]

		// An entry moves into the gap unless that would put it before its home, the position that its hash selects.
		home := bucketIndex(t.keys.hash(t.keyAt(t.slotOf(entry))), n)
		distanceFromHome := (pos - home + n) % n
		distanceFromGap := (pos - gap + n) % n
		if distanceFromHome >= distanceFromGap {
			t.index[gap] = entry
			gap = pos
		}
	}
	t.index[gap] = freeEntry
}

// getOrCreate returns the slot and record of a source, and reports whether it is new. It marks the source as recently
// used and as having unsaved changes.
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
