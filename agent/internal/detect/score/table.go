package score

import (
	"math/bits"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// table finds records by key. Records are in chunks that never move. The index is a hash table with open addressing. Each word has a slot
// number and as many bits of the hash as fit beside it, so that a search seldom reads the record of another source.
//
// When the table is full, the clock algorithm chooses who must go: the hand takes the next record that was not used since it last passed.
// A source with an offence survives one pass, and one that delivered mail or logged in three. So a flood of strangers does not push out
// the regular senders.
type table struct {
	keys     keys
	limit    int
	used     int // slots
	hand     int // slot
	chunks   []*[chunk]record
	low      []*[chunk]uint64 // lo of the keys, if keys.bits6 > 64
	index    []uint32         // see word; 0 is free
	slotBits int
	changed  changedSet // slots
	ledgers  ledgers
	gone     []key // stored sources that were evicted
}

const chunk = 4096

func (t *table) init(x keys, limit int) {
	t.keys, t.limit = x, limit
	t.slotBits = bits.Len(uint(t.limit))
	t.index = make([]uint32, min(t.fullIndex(), 1024))
	t.ledgers.init(t.limit)
}

// fullIndex is the size of the index that is four fifths full when all records are in use.
func (t *table) fullIndex() int { return t.limit + t.limit/4 + 8 }

func (t *table) rec(slot int) *record { return &t.chunks[slot/chunk][slot%chunk] }

func (t *table) keyAt(slot int) key {
	k := key{hi: t.rec(slot).key}
	if t.low != nil {
		k.lo = t.low[slot/chunk][slot%chunk]
	}
	return k
}

// word is what the index has for a slot.
func (t *table) word(h uint64, slot int) uint32 { return uint32(h)<<t.slotBits | uint32(slot+1) }

// find returns the slot of a key, and its place in the index or, if it is not there, the place for it.
func (t *table) find(k key, h uint64) (pos, slot int, ok bool) {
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

func (t *table) lookup(k key) (slot int, ok bool) {
	_, slot, ok = t.find(k, t.keys.hash(k))
	return slot, ok
}

// get returns what is known of a source. If there is no record, r is nil.
func (t *table) get(k key) (slot int, r *record, l *ledger) {
	h := t.keys.hash(k)
	_, slot, ok := t.find(k, h)
	if !ok {
		return 0, nil, nil
	}
	return slot, t.rec(slot), t.ledgers.get(slot, h)
}

// insert makes a record for a key that is not there.
func (t *table) insert(k key, at uint32) int {
	h := t.keys.hash(k)
	slot := t.used
	if t.used == t.limit {
		slot = t.evict()
	} else {
		t.used++
		if (t.used)*4 > len(t.index)*3 {
			t.grow()
		}
		if slot/chunk == len(t.chunks) {
			t.chunks = append(t.chunks, new([chunk]record))
			t.changed = append(t.changed, newChangedSet(chunk)...)
			if t.keys.bits6 > 64 {
				t.low = append(t.low, new([chunk]uint64))
			}
		}
	}
	*t.rec(slot) = record{key: k.hi, at: at, since: uint8(at / 86400)}
	if t.low != nil {
		t.low[slot/chunk][slot%chunk] = k.lo
	}
	pos, _, _ := t.find(k, h)
	t.index[pos] = t.word(h, slot)
	return slot
}

// grow doubles the index. It is called before the new slot is in use.
func (t *table) grow() {
	n := min(2*len(t.index), t.fullIndex())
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
		t.index[i] = t.word(h, slot)
	}
}

// evict frees a slot. No record survives more than three passes of the hand.
func (t *table) evict() int {
	for {
		slot := t.hand
		if t.hand++; t.hand == t.limit {
			t.hand = 0
		}
		r := t.rec(slot)
		if r.flags&flagUsed != 0 {
			r.flags--
			continue
		}
		k := t.keyAt(slot)
		if r.flags&(flagStored|flagOld) != 0 {
			t.gone = append(t.gone, k)
		}
		t.unlink(k)
		t.ledgers.drop(slot, t.keys.hash(k))
		t.changed.remove(slot)
		return slot
	}
}

// unlink takes a key out of the index, and closes the gap with the words behind it that belong in front.
func (t *table) unlink(k key) {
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

// open returns the slot and record of a source that is active, and whether it is new. With good, it does something that speaks for it.
func (t *table) open(k key, h uint64, at uint32, good bool) (slot int, r *record, isNew bool) {
	_, slot, found := t.find(k, h)
	if !found {
		slot = t.insert(k, at)
	}
	r = t.rec(slot)
	t.touch(slot, r, good)
	return slot, r, !found
}

// touch notes that a source was active. With good, it did something that speaks for it.
func (t *table) touch(slot int, r *record, good bool) {
	if good {
		r.flags |= flagUsed
	} else if r.flags&flagUsed == 0 {
		r.flags |= 1
	}
	t.changed.add(slot)
}

// ledger returns the ledger of a source, nil if it has none.
func (t *table) ledger(slot int, h uint64, r *record) *ledger {
	if r.flags&flagLedger == 0 {
		return nil
	}
	return t.ledgers.get(slot, h)
}

// count counts an event without points in the ledger of its source, if that has one. It helps people to understand a verdict.
func (t *table) count(k key, h uint64, e *maillog.Event) {
	if countSlot[e.Kind] == 0 {
		return
	}
	if _, slot, ok := t.find(k, h); ok {
		if l := t.ledger(slot, h, t.rec(slot)); l != nil {
			l.count(e.Kind, min(max(e.Count, 1), maxCount))
			t.changed.add(slot)
		}
	}
}
