package score

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A stored source has the following key (sizes in bytes):
//
//	prefix length (1), address (4 or 16)
//
// Its value is little endian:
//
//	version (1), updatedAt (4), scores (float32 each), dnsblPoints (float32), triedNames (8), recipients (16),
//	namesClearedDay (2), priorBlocks, burstLen, mailAwaitingRecipient, unused (1 each)
//
// Version 3 adds the two floors and savedFlags (1 each). If these are all zero, the record is written as version 2,
// which older releases can read. The source's offenceHistory follows, if it has one:
//
//	first, last (4 each), initial scores (float32 each),
//	number of rules (1), and for each its number (1) and count (2), then the same for storedKinds
//
// All other records have keys that start with 0xff, and are described in networktable.go, recentset_bloom.go,
// recentset.go, mailvolume.go and sharedaddrtable.go. The last three are read by LoadLegacy. What later releases have
// added to a source is described in details.go.
const (
	storeVersion           = 2
	storeVersionWithFloors = 3
	storedFloorsSize       = 3 // size of the extra fields in a version 3 record, in bytes
	savedFlags             = flagLoginToday
	storedRecordSize       = 1 + 4 + 4*5 + 3*8 + 2 + 4
	auxKeyPrefix           = 0xff // first byte of every key that does not identify a source

	historyHeaderSize = 2*4 + 4*4 // first, last and the initial scores
	storedCounterSize = 3

	maxKeySize     = 2 + ipv6KeySize // of a source's details
	maxHistorySize = historyHeaderSize + 2 + storedCounterSize*(int(rules.Count)+int(maillog.NumKinds))
	maxRecordSize  = storedRecordSize + storedFloorsSize + maxHistorySize
)

// A saveFunc writes one record to the state file, or deletes it if val is nil. It must not retain the slices.
type saveFunc func(key, val []byte)

// invalidRecordf returns the error for a record of the state file that cannot be loaded.
func invalidRecordf(format string, args ...any) error {
	return fmt.Errorf("invalid score record: "+format, args...)
}

// storedKinds lists the event kinds that a history counts. The state file identifies a kind by its index in this list.
var storedKinds = func() (list []maillog.Kind) {
	for k := range maillog.NumKinds {
		if k.Has(maillog.Counted) {
			list = append(list, k)
		}
	}
	return list
}()

// SaveChanges passes each record that has changed since the last call to one of two callbacks. Records in the current
// format go to fn, and are restored by Load. Records in the format of release 0.1.0 go to legacy, and are restored by
// LoadLegacy. Source and network records go to legacy only to be deleted. The details of sources go to legacy too, and
// are restored by LoadDetails. A nil val means that the record must be deleted. The key and val slices are valid only
// during the callback.
//
// SaveChanges stops after limit sources. The next call continues with the others.
func (s *Scorer) SaveChanges(limit int, fn, legacy saveFunc) {
	s.site.save(limit, fn, legacy)
	s.networks.save(fn, legacy)
	s.sources.save(limit, fn, legacy)
}

// Unsaved returns the number of sources that have changes that are not saved yet.
func (s *Scorer) Unsaved() int {
	shared := &s.site.sharedAddrs
	return max(len(s.sources.evictedKeys)+s.sources.dirty.len(), len(shared.removed)+shared.unsaved)
}

// Load restores a record that SaveChanges produced, replacing the current state for its key. If the record is corrupt,
// has an unknown version, or uses another prefix length than the configured one, Load returns an error. That
// source then starts without history.
func (s *Scorer) Load(key, val []byte) error {
	switch {
	case len(key) < 2 || key[0] != auxKeyPrefix:
		return s.sources.load(key, val)
	case key[1] == networkKeyTag:
		return s.networks.load(key[2:], val)
	}
	return s.site.storedFilters.load(key, val)
}

// save passes each changed or evicted source to the callbacks that write the state file: fn for the current format, and
// legacy for the format of release 0.1.0. See Scorer.SaveChanges.
func (t *sourceTable) save(limit int, fn, legacy saveFunc) {
	// Deletions come first, so that the state file never has more sources than the table.
	deletions := t.saveDeletions(limit, fn, legacy)

	var keyBuf [maxKeySize]byte
	var detailsBuf [maxDetailsSize]byte
	var recordBuf [maxRecordSize]byte
	t.drainDirty(limit-deletions, func(slot int) {
		r := t.recordAt(slot)
		k := t.keyAt(slot)
		key := t.keys.appendKey(keyBuf[:0], k)

		if r.flags&flagHasLegacyRecord != 0 {
			legacy(key, nil)
		}

		r.flags = r.flags&^flagHasLegacyRecord | flagInStateFile
		fn(key, appendRecord(recordBuf[:0], r, t.history(r)))

		val := appendDetails(detailsBuf[:0], r, t.history(r))
		if val != nil || r.hasStoredDetails {
			legacy(t.keys.appendDetailsKey(keyBuf[:0], k), val)
		}
		r.hasStoredDetails = val != nil
	})
}

// saveDeletions deletes up to limit evicted sources from the state file, and returns their number. It also deletes the
// unusable records that have expired.
func (t *sourceTable) saveDeletions(limit int, fn, legacy saveFunc) int {
	deletions := min(len(t.evictedKeys), limit)
	left := len(t.evictedKeys) - deletions
	if left > 0 { // see drainDirty
		slices.SortFunc(t.evictedKeys, func(a, b sourceKey) int { return cmp.Compare(a.hi, b.hi) })
	}

	var keyBuf [maxKeySize]byte
	for _, k := range t.evictedKeys[left:] {
		key := t.keys.appendKey(keyBuf[:0], k)
		if slot, hasReturned := t.lookup(k); hasReturned {
			t.recordAt(slot).flags |= flagInStateFile // it may be evicted again before it is saved
		} else {
			fn(key, nil)
		}

		// Delete the source's record in the format of release 0.1.0, even if the source was added again after its
		// eviction. The re-added source lacks flagHasLegacyRecord, so nothing else would delete that record.
		legacy(key, nil)
		legacy(t.keys.appendDetailsKey(keyBuf[:0], k), nil)
	}
	t.evictedKeys = t.evictedKeys[:left]

	for _, key := range t.expiredKeys {
		fn([]byte(key), nil)
		legacy([]byte(key), nil)
	}
	t.expiredKeys = nil
	return deletions
}

type keyedSlot struct {
	key  uint64
	slot int
}

// drainDirty calls fn for up to limit dirty slots, and marks them as saved. If there are more, it takes them in the
// order of their keys, so that each transaction changes few pages of the state file.
func (t *sourceTable) drainDirty(limit int, fn func(slot int)) {
	count := t.dirty.len()
	if count <= limit {
		t.saveOrder = nil
		t.dirty.drain(fn)
		return
	}

	if len(t.saveOrder) == 0 {
		t.saveOrder = make([]keyedSlot, 0, count)
		slices.Clone(t.dirty).drain(func(slot int) {
			t.saveOrder = append(t.saveOrder, keyedSlot{t.recordAt(slot).key, slot})
		})
		slices.SortFunc(t.saveOrder, func(a, b keyedSlot) int { return cmp.Compare(a.key, b.key) })
	}

	for ; limit > 0 && len(t.saveOrder) > 0; t.saveOrder = t.saveOrder[1:] {
		next := t.saveOrder[0]
		if t.dirty.has(next.slot) && t.recordAt(next.slot).key == next.key { // the source may have been evicted
			t.dirty.remove(next.slot)
			fn(next.slot)
			limit--
		}
	}
}

// parseStoredKey decodes the state file key of a source. If the key has another prefix length than the configured one,
// it lists the record as unusable. In all formats, the record's update time follows its version byte.
func (t *sourceTable) parseStoredKey(key, val []byte) (sourceKey, error) {
	k, err := t.keys.parseKey(key)
	if err != nil && len(key) == ipv6KeySize && len(val) >= 5 {
		t.unusable[string(key)] = max(t.unusable[string(key)], binary.LittleEndian.Uint32(val[1:]))
	}
	return k, err
}

// load restores one source from its key and value in the state file.
func (t *sourceTable) load(key, val []byte) error {
	k, err := t.parseStoredKey(key, val)
	if err != nil {
		return err
	}

	r, rest, err := parseRecord(k, val)
	if err != nil {
		return err
	}
	hist, ok := parseHistory(rest)
	if !ok {
		return invalidRecordf("corrupt event history")
	}

	if slot, known := t.lookup(k); known && t.recordAt(slot).updatedAt > r.updatedAt {
		return nil // the record in memory is newer; release 0.1.0 wrote it after a downgrade
	}
	t.restore(k, r, hist)
	return nil
}

func appendRecord(b []byte, r *sourceRecord, hist *offenceHistory) []byte {
	le := binary.LittleEndian
	version := byte(storeVersion)
	if r.decayFloorPercent != [2]uint8{} || r.flags&savedFlags != 0 {
		version = storeVersionWithFloors
	}

	b = append(b, version)
	b = le.AppendUint32(b, r.updatedAt)
	for _, v := range r.scores {
		b = le.AppendUint32(b, math.Float32bits(v))
	}
	b = le.AppendUint32(b, math.Float32bits(r.dnsblPoints))
	for _, v := range [...]uint64{uint64(r.triedNames), r.recipients[0], r.recipients[1]} {
		b = le.AppendUint64(b, v)
	}

	day := uint16(r.updatedAt / secondsPerDay)
	daysSinceCleared := uint8(day) - r.namesClearedDay
	b = le.AppendUint16(b, day-uint16(daysSinceCleared))
	b = append(b, r.priorBlocks, r.burstLen, r.mailAwaitingRecipient, 0)
	if version == storeVersionWithFloors {
		b = append(b, r.decayFloorPercent[0], r.decayFloorPercent[1], r.flags&savedFlags)
	}
	if hist == nil {
		return b
	}

	b = le.AppendUint32(b, hist.firstOffence)
	b = le.AppendUint32(b, hist.lastOffence)
	for _, v := range hist.initialScores {
		b = le.AppendUint32(b, math.Float32bits(v))
	}

	var events [maillog.NumKinds]uint16
	for i, kind := range storedKinds {
		events[i] = hist.eventCounts[kind]
	}
	b = appendCounters(b, hist.ruleCounts[:])
	return appendCounters(b, events[:])
}

// appendCounters encodes the non-zero counters and appends them to b. It writes how many there are, followed by the
// index and value of each.
func appendCounters(b []byte, counters []uint16) []byte {
	countAt := len(b)
	b = append(b, 0)
	for i, n := range counters {
		if n > 0 {
			b[countAt]++
			b = binary.LittleEndian.AppendUint16(append(b, byte(i)), n)
		}
	}
	return b
}

// parseCounters decodes the output of appendCounters into counters, and returns the remaining bytes.
func parseCounters(b []byte, counters []uint16) ([]byte, bool) {
	if len(b) == 0 {
		return nil, false
	}
	end := 1 + storedCounterSize*int(b[0])
	if len(b) < end {
		return nil, false
	}

	for entry := range slices.Chunk(b[1:end], storedCounterSize) {
		index := int(entry[0])
		if index >= len(counters) {
			return nil, false
		}
		counters[index] = binary.LittleEndian.Uint16(entry[1:])
	}
	return b[end:], true

}

// parseRecord decodes a stored source record. rest holds the encoded offenceHistory, if there is one.
func parseRecord(k sourceKey, val []byte) (r sourceRecord, rest []byte, err error) {
	isPlain := len(val) >= storedRecordSize && val[0] == storeVersion
	hasFloors := len(val) >= storedRecordSize+storedFloorsSize && val[0] == storeVersionWithFloors
	if !isPlain && !hasFloors {
		return sourceRecord{}, nil, invalidRecordf("unsupported version")
	}

	le := binary.LittleEndian
	r = sourceRecord{
		key:                   k.hi,
		updatedAt:             le.Uint32(val[1:]),
		triedNames:            sketch.Hashes64(le.Uint64(val[25:])),
		recipients:            sketch.Hashes128{le.Uint64(val[33:]), le.Uint64(val[41:])},
		namesClearedDay:       val[49],
		priorBlocks:           val[51],
		burstLen:              val[52],
		mailAwaitingRecipient: val[53],
		flags:                 flagInStateFile,
	}

	rest = val[storedRecordSize:]
	if hasFloors {
		r.decayFloorPercent = [2]uint8(rest)
		r.flags |= rest[2] & savedFlags
		rest = rest[storedFloorsSize:]
	}
	if r.highestFloor() > maxDecayFloor { // an earlier release has blocked the source
		r.lowerFloorsAfterBlock()
	}

	for c := range r.scores {
		r.scores[c] = math.Float32frombits(le.Uint32(val[5+4*c:]))
		if !isValidScore(r.scores[c]) {
			return sourceRecord{}, nil, invalidRecordf("value %v is out of range", r.scores[c])
		}
	}
	r.dnsblPoints = math.Float32frombits(le.Uint32(val[5+4*rules.NumCategories:]))
	if !isValidScore(r.dnsblPoints) || r.dnsblPoints < 0 {
		return sourceRecord{}, nil, invalidRecordf("value %v is out of range", r.dnsblPoints)
	}

	if !isValidTime(r.updatedAt) {
		return sourceRecord{}, nil, invalidRecordf("invalid timestamp")
	}
	return r, rest, nil
}

func isValidScore(v float32) bool { return v >= minScore && v <= maxScore } // also rejects NaN

func isValidTime(at uint32) bool { return at != 0 && at <= math.MaxUint32-1<<19 }

// parseHistory decodes the stored counts of an offenceHistory. It returns nil and true for empty input.
func parseHistory(b []byte) (hist *offenceCounts, ok bool) {
	if len(b) == 0 {
		return nil, true
	}
	if len(b) <= historyHeaderSize {
		return nil, false
	}

	le := binary.LittleEndian
	hist = &offenceCounts{firstOffence: le.Uint32(b), lastOffence: le.Uint32(b[4:])}
	for c := range hist.initialScores {
		hist.initialScores[c] = math.Float32frombits(le.Uint32(b[8+4*c:]))
		if !isValidScore(hist.initialScores[c]) {
			return nil, false
		}
	}

	b, ok = parseCounters(b[historyHeaderSize:], hist.ruleCounts[:])
	if !ok {
		return nil, false
	}

	var events [maillog.NumKinds]uint16
	b, ok = parseCounters(b, events[:len(storedKinds)])
	for i, kind := range storedKinds {
		hist.eventCounts[kind] = events[i]
	}

	hasValidTimes := hist.firstOffence > 0 && hist.lastOffence >= hist.firstOffence
	return hist, ok && len(b) == 0 && hasValidTimes
}

// restore adds a source that was decoded from the state file, and the counts of its offence history, to the source
// table. It estimates what only LoadDetails can restore.
func (t *sourceTable) restore(k sourceKey, r sourceRecord, counts *offenceCounts) {
	slot, known := t.lookup(k)
	if !known {
		slot = t.insert(k, r.updatedAt)
	}

	old := t.recordAt(slot)
	t.removeHistory(old)
	r.flags |= old.flags & (flagHasLegacyRecord | useMask)
	t.touch(&r)
	if r.hasCredit() {
		t.setUse(&r, useProtected)
	}
	addCapped(&r.messageCount, int(r.acceptedMessages()))
	addCapped(&r.loginCount, int(r.loginCredit()))
	*old = r

	if counts != nil {
		hist := t.addHistory(slot, r.updatedAt)
		hist.offenceCounts = *counts
		hist.loginNames = counts.ruleCounts[rules.FailedLogin]
		hist.decayFloor = r.highestFloor()
	}

	t.dirty.remove(slot)
}
