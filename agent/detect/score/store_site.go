package score

import (
	"encoding/binary"
	"slices"

	"github.com/mxshield/mxshield/agent/lib/binread"
)

// This file saves and loads the siteProfile.

// save passes the changed records of the site profile to the callbacks. See Scorer.SaveChanges.
func (site *siteProfile) save(limit int, put, putSecondary saveFunc) {
	site.volume.save(putSecondary)
	site.sharedAddrs.save(limit, putSecondary)
	site.notices.outages.save(putSecondary)
	site.storedFilters.save(put)
	for _, set := range site.recentSets() {
		set.save(putSecondary)
	}
}

// loadRecentKeys restores a record of a recentSet. key starts with the tag of the set.
func (site *siteProfile) loadRecentKeys(key, val []byte) error {
	for _, set := range site.recentSets() {
		if len(key) > 0 && key[0] == set.tag {
			return set.load(key[1:], val)
		}
	}
	return invalidRecordf("unknown set of hashes %x", key)
}

// The message counts of one hour are stored in the state file as follows (little endian, sizes in bytes): version (1),
// configured IPv6 prefix length (1), hour (4), total (4), and for each source its key (16) and message count (4). The
// record's key is 0xff, 'h' and the index in the ring buffer.
const (
	volumeKeyTag  = 'h'
	volumeVersion = 1

	volumeHeaderSize = 10
	volumeEntrySize  = 20
	maxVolumeSize    = volumeHeaderSize + volumeEntrySize*maxSourcesPerHour
)

func (m *mailVolume) save(put saveFunc) {
	for i := range m.dirty {
		if m.dirty[i] {
			m.dirty[i] = false
			put([]byte{auxKeyPrefix, volumeKeyTag, byte(i)}, m.encode(&m.hours[i]))
		}
	}
}

// encode returns the stored form of an hour, or nil if it is unused.
func (m *mailVolume) encode(h *hourlyVolume) []byte {
	if h.bySource == nil {
		return nil
	}

	le := binary.LittleEndian
	b := append(make([]byte, 0, maxVolumeSize), volumeVersion, byte(m.keys.ipv6Bits))
	b = le.AppendUint32(b, h.hour)
	b = le.AppendUint32(b, h.total)
	for _, counter := range h.bySource.Counters() {
		b = le.AppendUint64(b, counter.Key.hi)
		b = le.AppendUint64(b, counter.Key.lo)
		b = le.AppendUint32(b, uint32(counter.Weight))
	}
	return b
}

// load restores the hour at index i of the ring buffer from the output of encode.
func (m *mailVolume) load(i byte, b []byte) error {
	hasValidSize := len(b) >= volumeHeaderSize && len(b) <= maxVolumeSize &&
		(len(b)-volumeHeaderSize)%volumeEntrySize == 0
	if i >= volumeHours || !hasValidSize || b[0] != volumeVersion {
		return invalidRecordf("malformed hourly mail volume")
	}
	if int(b[1]) != m.keys.ipv6Bits {
		return invalidRecordf("hourly mail volume uses IPv6 prefix length /%d, but /%d is configured",
			b[1], m.keys.ipv6Bits)
	}

	in := binread.New(b[2:])
	h := newHourlyVolume(in.Uint32())
	h.total = in.Uint32()

	var sum uint64
	for len(in.Rest) > 0 {
		k := sourceKey{in.Uint64(), in.Uint64()}
		n := in.Uint32()
		if n == 0 || !m.keys.isValid(k) || h.bySource.Get(k) != nil {
			return invalidRecordf("invalid client in hourly mail volume")
		}
		h.bySource.Add(k, float64(n))
		sum += uint64(n)
	}

	if h.hour%volumeHours != uint32(i) || sum != uint64(h.total) {
		return invalidRecordf("inconsistent totals in hourly mail volume")
	}

	m.hours[i] = h
	m.dirty[i] = false
	return nil
}

// A sharedAddr is stored in the state file as follows (little endian, sizes in bytes): version (1), period (4), for
// each set of distinct values the bitmaps of the current and the previous period (8 each), and the fields of each
// addrUser (11). The record's key is 0xff, 'c', the configured IPv6 prefix length (1) and the key of the source (16,
// big endian).
const (
	sharedAddrKeyTag  = 'c'
	sharedAddrVersion = 2

	sharedAddrKeySize    = 1 + 16 // without 0xff and the tag
	sharedAddrHeaderSize = 1 + 4  // version and period
	minSharedAddrSize    = sharedAddrHeaderSize + numDistinctSets*2*8
	storedUserSize       = 4 + 4 + 2 + 1
)

func (t *sharedAddrTable) storeKey(k sourceKey) []byte {
	b := []byte{auxKeyPrefix, sharedAddrKeyTag, byte(t.keys.ipv6Bits)}
	b = binary.BigEndian.AppendUint64(b, k.hi)
	return binary.BigEndian.AppendUint64(b, k.lo)
}

// save calls put for up to limit removed or changed entries. Deletions come first, because a source may have returned.
func (t *sharedAddrTable) save(limit int, put saveFunc) {
	deletions := min(limit, len(t.removed))
	for _, k := range t.removed[:deletions] {
		put(t.storeKey(k), nil)
	}
	t.removed = t.removed[deletions:]

	le := binary.LittleEndian
	remaining := min(limit-deletions, t.unsaved)
	t.unsaved -= remaining
	for i := 0; remaining > 0; i++ {
		entry := &t.entries[i]
		if !entry.isUnsaved {
			continue
		}

		remaining--
		entry.isStored = true
		entry.isUnsaved = false

		b := le.AppendUint32([]byte{sharedAddrVersion}, entry.period)
		b, _ = binary.Append(b, le, &entry.distinctValues) // it cannot fail
		b, _ = binary.Append(b, le, entry.logins)
		put(t.storeKey(entry.key), b)
	}
}

// load restores an entry. key is the part of its state file key that follows the tag.
func (t *sharedAddrTable) load(key, val []byte) error {
	val = migrateSharedAddr(val)
	usersSize := len(val) - minSharedAddrSize
	hasValidSize := usersSize >= 0 && usersSize <= maxUsersPerAddr*storedUserSize && usersSize%storedUserSize == 0
	if len(key) != sharedAddrKeySize || !hasValidSize || val[0] != sharedAddrVersion {
		return invalidRecordf("malformed shared IP address")
	}

	if int(key[0]) != t.keys.ipv6Bits {
		return invalidRecordf("shared IP address uses IPv6 prefix length /%d, but /%d is configured",
			key[0], t.keys.ipv6Bits)
	}

	k := sourceKey{binary.BigEndian.Uint64(key[1:]), binary.BigEndian.Uint64(key[9:])}
	if k == (sourceKey{}) || !t.keys.isValid(k) {
		return invalidRecordf("invalid shared IP address")
	}

	entry := sharedAddr{key: k, period: binary.LittleEndian.Uint32(val[1:]), isStored: true}
	_, _ = binary.Decode(val[sharedAddrHeaderSize:], binary.LittleEndian, &entry.distinctValues) // val has the size
	if usersSize > 0 {
		entry.logins = make([]addrUser, usersSize/storedUserSize)
		_, _ = binary.Decode(val[minSharedAddrSize:], binary.LittleEndian, entry.logins)
	}

	entry.hasLogins = entry.localUsers() > 0
	t.add(entry, entry.period*sharedPeriodSeconds)
	return nil
}

// A recentSet's keys are in the secondary part. The key of a record is 0xff, 'R', the tag of the set, the period (2)
// and the record's number (4). Its value lists the hash (4) and the extra bits (2) of each key. All are big endian.
const (
	recentSetKeyTag  = 'R'
	storedKeySize    = 6
	recentRecordSize = 256 * storedKeySize
	maxRecentRecords = 2 * maxRecentKeys * storedKeySize / recentRecordSize // of one period

	// These sets have their tag in place of 'R' too.
	addressSetTag    = 'A'
	secondNameSetTag = 'L'
)

func (s *recentSet) recordKey(period uint16, number uint32) []byte {
	key := []byte{auxKeyPrefix, recentSetKeyTag, s.tag}
	if s.tag == addressSetTag || s.tag == secondNameSetTag {
		key[1] = s.tag
	}
	key = binary.BigEndian.AppendUint16(key, period)
	return binary.BigEndian.AppendUint32(key, number)
}

// save calls put with the state file key and value of each changed record. The value of an expired record is nil.
func (s *recentSet) save(put saveFunc) {
	for _, key := range s.expiredRecords {
		put(key, nil)
	}
	s.expiredRecords = nil

	for _, p := range s.periods {
		if !p.isUnsaved {
			continue
		}

		if !p.isStored {
			for k := range p.all {
				p.appendToTail(k)
			}
			p.isStored = true
		}

		// Write the full records, which never change again, and then the last one.
		for len(p.tail) > recentRecordSize {
			put(s.recordKey(p.period, p.lastRecord), p.tail[:recentRecordSize])
			p.tail = p.tail[recentRecordSize:]
			p.lastRecord++
		}
		put(s.recordKey(p.period, p.lastRecord), p.tail)
		p.tail = slices.Clone(p.tail) // releases the saved records
		p.isUnsaved = false
	}
}

// load restores a record. key is the part of its key that follows the set's tag: the period and the record's number.
func (s *recentSet) load(key, val []byte) error {
	be := binary.BigEndian
	if len(key) != 2+4 || be.Uint32(key[2:]) >= maxRecentRecords || len(val)%storedKeySize != 0 {
		return invalidRecordf("malformed set of hashes")
	}

	p := s.keysOf(be.Uint16(key))
	p.isStored = true
	if number := be.Uint32(key[2:]); number >= p.lastRecord {
		p.lastRecord = number
		p.tail = slices.Clone(val)
	}

	for stored := range slices.Chunk(val, storedKeySize) {
		s.insert(recentKey{hash: be.Uint32(stored), extra: be.Uint16(stored[4:])}, p.period)
	}
	return nil
}
