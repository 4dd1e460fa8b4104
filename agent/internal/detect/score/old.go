package score

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file reads the records of 0.1.0. They are no longer written, although 0.2.0 and 0.3.0 kept them up to date. Such a
// record is deleted when its source is saved in the current format or evicted.
//
// A record has, in little endian:
//
//	version (1), at, until (4 each), points, offences, fails, accepted, logins (float32 each), names (8), acceptedNow, loginsNow (2 each),
//	two parts of the points (2 each) and their causes (1 each), repeat, flags (1 each), number of counts (1)
//
// and, if there are counts or names:
//
//	first, last (4 each), for each count its kind (1) and number (2),
//	if it delivered mail meanwhile: at (4), deliveries (float32), a bit for each recipient (16),
//	a bit for each unknown recipient (8)
const (
	oldVersion = 4
	oldFixed   = 1 + 2*4 + 5*4 + 8 + 2*2 + 2*2 + 2 + 2 + 1
	oldReach   = 4 + 4 + 16
	oldHeld    = 1 << 6

	oldNetworkName = 'w' // in place of networkName in the key of a network
)

// LoadOld takes in a record of 0.1.0: what speaks for a source, what it did, and how often it was blocked.
func (s *Scorer) LoadOld(key, val []byte) error {
	if len(key) < 2 || key[0] != special {
		return s.sources.loadOld(key, val)
	}
	switch name, k := key[1], key[2:]; {
	case name == shareName && len(k) == 1:
		return s.site.share.load(k[0], val)
	case name == crowdName:
		return s.site.crowds.load(k, val)
	case name == oldNetworkName && len(k) == 9 && len(val) > 19:
		return s.networks.loadOld(k, val)
	}
	return nil // alarms and the like, which this release does without
}

func (t *table) loadOld(key, val []byte) error {
	k, err := t.keys.parse(key)
	if err != nil {
		return err
	}
	r, err := parseOldRecord(k, val)
	if err != nil {
		return err
	}
	l, err := r.oldCounts(val)
	if err != nil {
		return err
	}
	t.place(k, r, l)
	return nil
}

func parseOldRecord(k key, val []byte) (record, error) {
	if len(val) < oldFixed || val[0] != oldVersion {
		return record{}, fmt.Errorf("%w of this version", errRecord)
	}
	le := binary.LittleEndian
	float := func(at int) float32 { return math.Float32frombits(le.Uint32(val[at:])) }
	points, fails, mails, logins := float(9), float(17), float(21), float(25)
	for _, v := range [...]float32{points, fails, mails, logins} {
		if !(v >= 0 && v <= 1e9) {
			return record{}, fmt.Errorf("%w: impossible number %v", errRecord, v)
		}
	}
	r := record{key: k.hi, at: le.Uint32(val[1:]), repeat: val[47], flags: flagOld}
	if !isTime(r.at) {
		return record{}, fmt.Errorf("%w: impossible field", errRecord)
	}
	if until := le.Uint32(val[5:]); until != 0 && val[48]&oldHeld == 0 && r.repeat < math.MaxUint8 {
		r.repeat++
	}
	mails += 0.9 * float32(max(0, int(le.Uint16(val[37:]))-30)) // 0.1.0 counted a tenth of those in a burst until it was over
	for i, at := range [...]int{41, 43} {
		part := points * float32(le.Uint16(val[at:])) / math.MaxUint16
		switch block.Cause(val[45+i]) {
		case block.NoCause:
		case block.Dictionary, block.Trap:
			r.balance[Guesses] += part
		case block.DNSBL:
			r.balance[Spams] += part
		default:
			r.balance[NoServer] += part
		}
	}
	r.balance[Passwords] = 20 * (fails - logins)
	for _, c := range [...]Charge{Guesses, Spams} {
		r.balance[c] += mails * rows[accepted].points[c]
	}
	for c := range r.balance {
		r.balance[c] = min(max(r.balance[c], lowestBalance), 1e6)
	}
	r.since = uint8(r.at / 86400)
	return r, nil
}

// oldCounts reads the counts of events into a ledger, and the names that the source tried and reached into r.
func (r *record) oldCounts(val []byte) (*ledger, error) {
	le := binary.LittleEndian
	n, rest := int(val[49]), val[oldFixed:]
	if n == 0 && len(rest) == 0 {
		return nil, nil
	}
	size := 8 + 3*n + 8
	if n == 0 || len(rest) != size && len(rest) != size+oldReach {
		return nil, fmt.Errorf("%w: wrong length", errRecord)
	}
	l := &ledger{first: le.Uint32(rest), last: le.Uint32(rest[4:]), start: r.balance}
	if l.first == 0 || l.last < l.first {
		return nil, fmt.Errorf("%w: impossible times", errRecord)
	}
	for i := range n {
		c := rest[8+3*i:]
		if c[0] >= uint8(maillog.NumKinds) || countSlot[c[0]] == 0 {
			return nil, fmt.Errorf("%w: impossible kind", errRecord)
		}
		l.counts[countSlot[c[0]]-1] = le.Uint16(c[1:])
	}
	r.names = sketch.Hashes64(le.Uint64(rest[len(rest)-8:]))
	if len(rest) > size {
		seen := rest[8+3*n+8:]
		r.readers = sketch.Hashes128{le.Uint64(seen), le.Uint64(seen[8:])}
	}
	return l, nil
}

// loadOld takes in how often a network was blocked.
func (t *networks) loadOld(k, b []byte) error {
	n := network{net: binary.BigEndian.Uint64(k[1:]), bits: k[0], repeat: b[1], at: binary.LittleEndian.Uint32(b[15:])}
	if until := binary.LittleEndian.Uint32(b[11:]); until != 0 {
		n.repeat++
	}
	if n.repeat == 0 {
		return nil
	}
	v := binary.LittleEndian.AppendUint32([]byte{networkVersion, n.repeat}, n.at)
	return t.load(k, append(v, make([]byte, networkStored-len(v))...))
}
