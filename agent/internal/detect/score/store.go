package score

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A stored source has the key
//
//	prefix length (1), address (4 or 16)
//
// and the value, in little endian,
//
//	version (1), at (4), balances (float32 each), listed (float32), names (8), readers (16), since (2), repeat, row, unnamed, unused (1 each)
//
// and, in version 3, the two floors and savedFlags (1 each). If these are all zero, the record is written as version 2,
// which older releases read. Then follows its ledger, if it has one:
//
//	first, last (4 each), start (float32 each), number of rules (1), and for each its number (1) and times (2), and the same for kinds of events
//
// Keys of what is no source begin with 0xff. Their records are described in networks.go, recent.go, share.go and crowd.go. Those
// of the last two have the same format as in 0.1.0, and are read by LoadOld.
const (
	storeVersion = 2
	floorVersion = 3
	floorSize    = 3 // bytes that version 3 adds
	savedFlags   = flagLogin | flagMixed
	storeFixed   = 1 + 4 + 4*5 + 3*8 + 2 + 4
	special      = 0xff // begins the keys of what is no source
)

var errRecord = errors.New("not a record of the score")

// Changed calls fn with each record that changed since the last call, for Load, and old with those for LoadOld. If val is nil,
// the record is to be deleted. key and val are valid only during the call. For sources and networks, old receives
// only deletions.
func (s *Scorer) Changed(fn, old func(key, val []byte)) {
	s.site.save(fn, old)
	s.networks.save(fn, old)
	s.sources.save(fn, old)
}

// Unsaved is how many sources changed since the last call of Changed.
func (s *Scorer) Unsaved() int { return len(s.sources.gone) + s.sources.changed.len() }

// Load takes in a record that Changed gave out, in place of what is known. A record that is damaged, of another version, or of
// another prefix length than the configured one is an error and changes nothing. Its source begins anew.
func (s *Scorer) Load(key, val []byte) error {
	switch {
	case len(key) < 2 || key[0] != special:
		return s.sources.load(key, val)
	case key[1] == networkName:
		return s.networks.load(key[2:], val)
	}
	return s.site.load(key[1], key[2:], val)
}

// save calls fn and old as Changed does.
func (t *table) save(fn, old func(key, val []byte)) {
	var kb [17]byte
	var vb [storeFixed + floorSize + 8 + 16 + 2 + 3*(int(numRules)+countKinds)]byte
	for _, k := range t.gone {
		if _, back := t.lookup(k); !back {
			fn(t.keys.append(kb[:0], k), nil)
		}
		old(t.keys.append(kb[:0], k), nil) // even if the source is back: eviction has cleared its flagOld
	}
	t.gone = t.gone[:0]
	t.changed.take(func(slot int) {
		r, k := t.rec(slot), t.keyAt(slot)
		key := t.keys.append(kb[:0], k)
		if r.flags&flagOld != 0 {
			old(key, nil)
		}
		r.flags = r.flags&^flagOld | flagStored
		fn(key, t.appendRecord(vb[:0], slot, k, r))
	})
}

// load takes in what save gave to fn.
func (t *table) load(key, val []byte) error {
	k, err := t.keys.parse(key)
	if err != nil {
		return err
	}
	r, rest, err := parseRecord(k, val)
	if err != nil {
		return err
	}
	l, ok := parseLedger(rest)
	if !ok {
		return fmt.Errorf("%w: a damaged ledger", errRecord)
	}
	if slot, known := t.lookup(k); known && t.rec(slot).at > r.at {
		return nil // 0.1.0 has run since
	}
	t.place(k, r, l)
	return nil
}

func (t *table) appendRecord(b []byte, slot int, k key, r *record) []byte {
	le := binary.LittleEndian
	version := byte(storeVersion)
	if r.floors != [2]uint8{} || r.flags&savedFlags != 0 {
		version = floorVersion
	}
	b = le.AppendUint32(append(b, version), r.at)
	for _, v := range r.balance {
		b = le.AppendUint32(b, math.Float32bits(v))
	}
	b = le.AppendUint32(b, math.Float32bits(r.listed))
	for _, v := range [...]uint64{uint64(r.names), r.readers[0], r.readers[1]} {
		b = le.AppendUint64(b, v)
	}
	day := uint16(r.at / 86400)
	b = append(le.AppendUint16(b, day-uint16(uint8(day)-r.since)), r.repeat, r.row, r.unnamed, 0)
	if version == floorVersion {
		b = append(b, r.floors[0], r.floors[1], r.flags&savedFlags)
	}
	l := t.ledger(slot, t.keys.hash(k), r)
	if l == nil {
		return b
	}
	b = le.AppendUint32(le.AppendUint32(b, l.first), l.last)
	for _, v := range l.start {
		b = le.AppendUint32(b, math.Float32bits(v))
	}
	return appendTimes(appendTimes(b, l.times[:]), l.counts[:])
}

// appendTimes appends those of times that are not 0: how many, and the number and value of each.
func appendTimes(b []byte, times []uint16) []byte {
	at := len(b)
	b = append(b, 0)
	for i, n := range times {
		if n > 0 {
			b[at]++
			b = binary.LittleEndian.AppendUint16(append(b, byte(i)), n)
		}
	}
	return b
}

// cutTimes reads what appendTimes wrote, and returns the rest.
func cutTimes(b []byte, times []uint16) ([]byte, bool) {
	if len(b) == 0 || len(b) < 1+3*int(b[0]) {
		return nil, false
	}
	n, b := int(b[0]), b[1:]
	for ; n > 0; n, b = n-1, b[3:] {
		if int(b[0]) >= len(times) {
			return nil, false
		}
		times[b[0]] = binary.LittleEndian.Uint16(b[1:])
	}
	return b, true
}

// parseRecord also returns the bytes of the ledger.
func parseRecord(k key, val []byte) (r record, rest []byte, err error) {
	if len(val) < storeFixed || val[0] != storeVersion && (val[0] != floorVersion || len(val) < storeFixed+floorSize) {
		return record{}, nil, fmt.Errorf("%w of this version", errRecord)
	}
	le := binary.LittleEndian
	r = record{
		key: k.hi, at: le.Uint32(val[1:]), names: sketch.Hashes64(le.Uint64(val[25:])),
		readers: sketch.Hashes128{le.Uint64(val[33:]), le.Uint64(val[41:])},
		since:   val[49], repeat: val[51], row: val[52], unnamed: val[53], flags: flagStored,
	}
	if rest = val[storeFixed:]; val[0] == floorVersion {
		r.floors, r.flags, rest = [2]uint8(rest), r.flags|rest[2]&savedFlags, rest[floorSize:]
	}
	for c := range r.balance {
		r.balance[c] = math.Float32frombits(le.Uint32(val[5+4*c:]))
		if !isBalance(r.balance[c]) {
			return record{}, nil, fmt.Errorf("%w: impossible number %v", errRecord, r.balance[c])
		}
	}
	r.listed = math.Float32frombits(le.Uint32(val[5+4*numCharges:]))
	if !isBalance(r.listed) || r.listed < 0 {
		return record{}, nil, fmt.Errorf("%w: impossible number %v", errRecord, r.listed)
	}
	if !isTime(r.at) {
		return record{}, nil, fmt.Errorf("%w: impossible field", errRecord)
	}
	return r, rest, nil
}

func isBalance(v float32) bool { return v >= lowestBalance && v <= 1e6 } // false for NaN

func isTime(at uint32) bool { return at != 0 && at <= math.MaxUint32-1<<19 }

// parseLedger returns nil for no bytes.
func parseLedger(b []byte) (l *ledger, ok bool) {
	if len(b) == 0 {
		return nil, true
	}
	if len(b) <= 24 {
		return nil, false
	}
	le := binary.LittleEndian
	l = &ledger{first: le.Uint32(b), last: le.Uint32(b[4:])}
	for c := range l.start {
		if l.start[c] = math.Float32frombits(le.Uint32(b[8+4*c:])); !isBalance(l.start[c]) {
			return nil, false
		}
	}
	if b, ok = cutTimes(b[24:], l.times[:]); ok {
		b, ok = cutTimes(b, l.counts[:])
	}
	return l, ok && len(b) == 0 && l.first > 0 && l.last >= l.first
}

// place puts a stored source into the table.
func (t *table) place(k key, r record, l *ledger) {
	slot, known := t.lookup(k)
	if !known {
		slot = t.insert(k, r.at)
	}
	r.flags |= t.rec(slot).flags & flagOld
	if r.flags |= 1; r.messages() > 0 || r.logins() > 0 {
		r.flags |= flagUsed
	}
	h := t.keys.hash(k)
	t.ledgers.drop(slot, h)
	if l != nil {
		r.flags |= flagLedger
		t.ledgers.put(slot, h, *l)
	}
	*t.rec(slot) = r
	t.changed.remove(slot)
}
