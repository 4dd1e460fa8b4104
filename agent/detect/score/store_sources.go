package score

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/binread"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file saves the scores of sources (IPv4 addresses and IPv6 networks) to the state file, and loads them again.
// The state file is a key-value store with two parts for scores. The main part has the sources and the networks, and
// the secondary part has the details of the sources and the site profile. Only changed records are written.
//
// A stored source has the following key (sizes in bytes):
//
//	prefix length (1), address (4 or 16)
//
// Its value is little endian:
//
//	offset  0  version (1)
//	        1  updatedAt (4)
//	        5  four scores and dnsblPoints (float32 each)
//	       25  triedNames (8)
//	       33  acceptedNames (16)
//	       49  namesClearedDay (2)
//	       51  priorBlocks, burstLen, mailAwaitingRecipient, countAges (1 each)
//
// The two floors and savedFlags follow (1 each), except in a record of version 2, where they count as zero. The
// source's offenceHistory comes last, if it has one:
//
//	first, last (4 each), initial scores (float32 each),
//	number of rules (1), and for each its number (1) and count (2), then the same for storedKinds
//
// All other records have keys that start with 0xff, and are described in store_networks.go, store_bloom.go,
// store_site.go and store_user_table.go. The details of a source are described in store_details.go.
const (
	storeVersion         = 3
	versionWithoutFloors = 2
	storedFloorsSize     = 3 // size of the extra fields in a version 3 record, in bytes
	savedFlags           = flagLoginToday
	storedRecordSize     = 1 + 4 + 4*5 + 3*8 + 2 + 4
	auxKeyPrefix         = 0xff // first byte of every key that does not identify a source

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

// SaveChanges passes each record that has changed since the last call to one of two callbacks:
//
//   - put gets the records for the main part of the state file, which Load restores.
//   - putSecondary gets those for the secondary part, which LoadSecondary restores.
//
// SaveChanges stops after limit sources. The next call continues with the others.
func (s *Scorer) SaveChanges(limit int, put, putSecondary saveFunc) {
	s.site.save(limit, put, putSecondary)
	s.networks.save(put)
	migrated := s.saveMigrated(limit, put, putSecondary)
	s.sources.save(limit-migrated, put, putSecondary)
}

// Unsaved returns the number of sources that have changes that are not saved yet.
func (s *Scorer) Unsaved() int {
	shared := &s.site.sharedAddrs
	sources := len(s.sources.evictedKeys) + s.sources.dirty.len() + len(s.migration.sources)
	return max(sources, len(shared.removed)+shared.unsaved)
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

// LoadSecondary restores a record from the secondary part of the state file. It must be called after all calls of Load,
// and in the order of the keys, so that each source is restored before its details.
func (s *Scorer) LoadSecondary(key, val []byte) error {
	if len(key) < 2 || key[0] != auxKeyPrefix {
		return s.migrateSource(key, val)
	}

	tag, rest := key[1], key[2:]
	switch {
	case tag == detailsKeyTag:
		return s.sources.loadDetails(key, val)
	case tag == volumeKeyTag && len(rest) == 1:
		return s.site.volume.load(rest[0], val)
	case tag == outagesKeyTag && len(rest) == 0:
		return s.site.notices.outages.load(val)
	case tag == sharedAddrKeyTag:
		return s.site.sharedAddrs.load(rest, val)
	case tag == recentSetKeyTag, tag == addressSetTag, tag == secondNameSetTag:
		return s.site.loadRecentKeys(rest, val)
	}
	return s.migrateNetwork(key, val)
}

// save passes up to limit changed or evicted sources to the callbacks of Scorer.SaveChanges.
func (t *sourceTable) save(limit int, put, putSecondary saveFunc) {
	// Deletions come first, so that the state file never has more sources than the table.
	deletions := t.saveDeletions(limit, put, putSecondary)
	t.drainDirty(limit-deletions, t.slotSaver(put, putSecondary))
}

// slotSaver returns a function that saves the source in a slot, with its details. Its calls share their buffers.
func (t *sourceTable) slotSaver(put, putSecondary saveFunc) func(slot int) {
	var keyBuf [maxKeySize]byte
	var detailsBuf [maxDetailsSize]byte
	var recordBuf [maxRecordSize]byte
	return func(slot int) {
		r := t.recordAt(slot)
		k := t.keyAt(slot)

		r.flags |= flagInStateFile
		put(t.keys.appendKey(keyBuf[:0], k), appendRecord(recordBuf[:0], r, t.history(r)))

		val := appendDetails(detailsBuf[:0], r, t.history(r))
		if val != nil || r.flags&flagHasStoredDetails != 0 {
			putSecondary(t.keys.appendDetailsKey(keyBuf[:0], k), val)
		}
		r.flags = r.flags&^flagHasStoredDetails | flagIf(val != nil, flagHasStoredDetails)
	}
}

// saveDeletions deletes up to limit evicted sources from the state file, and returns their number. It also deletes the
// unusable records that have expired.
func (t *sourceTable) saveDeletions(limit int, put, putSecondary saveFunc) int {
	deletions := min(len(t.evictedKeys), limit)
	left := len(t.evictedKeys) - deletions
	if left > 0 { // see drainDirty
		slices.SortFunc(t.evictedKeys, func(a, b sourceKey) int { return cmp.Compare(a.hi, b.hi) })
	}

	var keyBuf [maxKeySize]byte
	for _, k := range t.evictedKeys[left:] {
		if slot, hasReturned := t.lookup(k); hasReturned {
			t.recordAt(slot).flags |= flagInStateFile // it may be evicted again before it is saved
		} else {
			put(t.keys.appendKey(keyBuf[:0], k), nil)
		}

		// The details are deleted even if the source has returned, because its new record does not know of them.
		putSecondary(t.keys.appendDetailsKey(keyBuf[:0], k), nil)
	}
	t.evictedKeys = t.evictedKeys[:left]

	for _, key := range t.expiredKeys {
		put([]byte(key), nil)
		putSecondary([]byte(key), nil)
	}
	t.expiredKeys = nil
	return deletions
}

// A keyedSlot is a slot of the sourceTable, with the key that its source had when saveOrder was built.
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

	// Sorting is costly, so one order serves the following calls too, until it is used up.
	if len(t.saveOrder) == 0 {
		t.saveOrder = make([]keyedSlot, 0, count)
		slices.Clone(t.dirty).drain(func(slot int) {
			t.saveOrder = append(t.saveOrder, keyedSlot{t.recordAt(slot).key, slot})
		})
		slices.SortFunc(t.saveOrder, func(a, b keyedSlot) int { return cmp.Compare(a.key, b.key) })
	}

	for limit > 0 && len(t.saveOrder) > 0 {
		next := t.saveOrder[0]
		t.saveOrder = t.saveOrder[1:]
		if t.dirty.has(next.slot) && t.recordAt(next.slot).key == next.key { // the source may have been evicted
			t.dirty.remove(next.slot)
			fn(next.slot)
			limit--
		}
	}
}

// parseKeyOrMarkUnusable decodes the state file key of a source. If the key has another prefix length than the
// configured one, it adds the record to t.unusable, so that the record expires although it is not loaded.
func (t *sourceTable) parseKeyOrMarkUnusable(key, val []byte) (sourceKey, error) {
	k, err := t.keys.parseKey(key)

	// In all formats, a record starts with its version (1 byte) and its update time (4 bytes).
	if err != nil && len(key) == ipv6KeySize && len(val) >= 1+4 {
		updatedAt := binary.LittleEndian.Uint32(val[1:])
		t.unusable[string(key)] = max(t.unusable[string(key)], updatedAt)
	}
	return k, err
}

// load restores one source from its key and value in the state file.
func (t *sourceTable) load(key, val []byte) error {
	k, err := t.parseKeyOrMarkUnusable(key, val)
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

	t.restore(k, r, hist)
	return nil
}

// appendRecord appends the stored form of a source to b. hist may be nil.
func appendRecord(b []byte, r *sourceRecord, hist *offenceHistory) []byte {
	le := binary.LittleEndian
	b = append(b, storeVersion)
	b = le.AppendUint32(b, r.updatedAt)
	for _, v := range r.scores {
		b = le.AppendUint32(b, math.Float32bits(v))
	}
	b = le.AppendUint32(b, math.Float32bits(r.dnsblPoints))
	for _, v := range [...]uint64{uint64(r.triedNames), r.acceptedNames[0], r.acceptedNames[1]} {
		b = le.AppendUint64(b, v)
	}

	// The record has only the low byte of namesClearedDay, but the format has two bytes.
	day := uint16(r.updatedAt / secondsPerDay)
	daysSinceCleared := uint8(day) - r.namesClearedDay
	b = le.AppendUint16(b, day-uint16(daysSinceCleared))
	b = append(b, r.priorBlocks, r.burstLen, r.mailAwaitingRecipient, r.countAges)
	b = append(b, r.decayFloorPercent[0], r.decayFloorPercent[1], r.flags&savedFlags)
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

// readCounters decodes the output of appendCounters into counters.
func readCounters(in *binread.Reader, counters []uint16) {
	for range in.Uint8() {
		index := int(in.Uint8())
		if index >= len(counters) {
			in.Failed = true
			return
		}
		counters[index] = in.Uint16()
	}
}

// parseRecord decodes a stored source record. rest holds the encoded offenceHistory, if there is one.
func parseRecord(k sourceKey, val []byte) (r sourceRecord, rest []byte, err error) {
	isPlain := len(val) >= storedRecordSize && val[0] == versionWithoutFloors
	hasFloors := len(val) >= storedRecordSize+storedFloorsSize && val[0] == storeVersion
	if !isPlain && !hasFloors {
		return sourceRecord{}, nil, invalidRecordf("unsupported version")
	}

	in := binread.New(val[1:])
	r = sourceRecord{key: k.hi, updatedAt: in.Uint32(), flags: flagInStateFile}
	for c := range r.scores {
		r.scores[c] = in.Float32()
		if !isValidScore(r.scores[c]) {
			return sourceRecord{}, nil, invalidRecordf("value %v is out of range", r.scores[c])
		}
	}
	r.dnsblPoints = in.Float32()
	if !isValidScore(r.dnsblPoints) || r.dnsblPoints < 0 {
		return sourceRecord{}, nil, invalidRecordf("value %v is out of range", r.dnsblPoints)
	}

	r.triedNames = sketch.Hashes64(in.Uint64())
	r.acceptedNames = sketch.Hashes128{in.Uint64(), in.Uint64()}
	r.namesClearedDay = uint8(in.Uint16())
	r.priorBlocks = in.Uint8()
	r.burstLen = in.Uint8()
	r.mailAwaitingRecipient = in.Uint8()
	r.countAges = in.Uint8()

	if hasFloors {
		r.decayFloorPercent = [2]uint8(in.Bytes(2))
		r.flags |= in.Uint8() & savedFlags
	}
	r.migrateFloors()

	if !isValidTime(r.updatedAt) {
		return sourceRecord{}, nil, invalidRecordf("invalid timestamp")
	}
	return r, in.Rest, nil
}

func isValidScore(v float32) bool { return v >= minScore && v <= maxScore } // also rejects NaN

// isValidTime reports whether a stored time is set, and leaves room to add a few days without an overflow.
func isValidTime(at uint32) bool { return at != 0 && at <= math.MaxUint32-1<<19 }

// parseHistory decodes the stored counts of an offenceHistory. It returns nil and true for empty input.
func parseHistory(b []byte) (hist *offenceCounts, ok bool) {
	if len(b) == 0 {
		return nil, true
	}

	in := binread.New(b)
	hist = &offenceCounts{firstOffence: in.Uint32(), lastOffence: in.Uint32()}
	in.Require(hist.firstOffence > 0 && hist.lastOffence >= hist.firstOffence)
	for c := range hist.initialScores {
		hist.initialScores[c] = in.Float32()
		in.Require(isValidScore(hist.initialScores[c]))
	}
	readCounters(in, hist.ruleCounts[:])

	// The stored event counts are indexed by position in storedKinds.
	var events [maillog.NumKinds]uint16
	readCounters(in, events[:len(storedKinds)])
	for i, kind := range storedKinds {
		hist.eventCounts[kind] = events[i]
	}
	return hist, in.Done()
}

// restore adds a source that was decoded from the state file to the table, in place of any record that it has there.
// counts is nil if the source has no offence history. The numbers of messages, logins and login names are not in the
// main record, so restore estimates them. loadDetails corrects them if the state file has the details.
func (t *sourceTable) restore(k sourceKey, r sourceRecord, counts *offenceCounts) {
	slot, known := t.lookup(k)
	if !known {
		slot = t.insert(k, r.updatedAt)
	}

	old := t.recordAt(slot)
	t.removeHistory(old)
	r.flags |= old.flags & useMask
	t.touch(&r)
	if r.hasCredit() || counts != nil && counts.unusedOffsets() > 0 {
		t.setUse(&r, useProtected)
	}
	addCapped(&r.messageCount, int(r.acceptedMessages()))
	addCapped(&r.loginCount, int(r.loginCredit()))
	*old = r

	if counts != nil {
		hist := t.addHistory(slot, r.updatedAt)
		hist.offenceCounts = *counts
		hist.loginNames = counts.ruleCounts[rules.FailedLogin]
		hist.rankBy(old)
	}

	t.dirty.remove(slot)
}
