package score

import (
	"bytes"
	"encoding/binary"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// The details of a source are what release 0.4.0 does not store. That release rejects a source record with extra bytes
// and any unknown key in the current format, but ignores unknown keys among the legacy records. The details are
// therefore a legacy record. Its key is 0xff, 'd' and the key of the source. Its value is little endian (sizes in
// bytes):
//
//	version (1), updatedAt of the source (4), messageCount (4), loginCount (2)
//
// If the source has an offenceHistory, the value continues with:
//
//	loginNames (2), flags (1), lastAddress (8), overflowedAt (4), replacedAt (4), earlierNames (8),
//	and for each tried name: hash (4), triedAt (4), recipient (2), kind (1), runLen (1), flags (1)
const (
	detailsKeyTag            = 'd'
	detailsVersion           = 1
	storedCountsSize         = 11
	storedHistoryDetailsSize = 27
	storedNameSize           = 13
	maxDetailsSize           = storedCountsSize + storedHistoryDetailsSize + maxTriedNames*storedNameSize
)

var detailsKeyPrefix = []byte{auxKeyPrefix, detailsKeyTag}

func packFlags(first, second bool) (flags byte) {
	if first {
		flags |= 1
	}
	if second {
		flags |= 2
	}
	return flags
}

func unpackFlags(flags byte) (first, second bool) { return flags&1 != 0, flags&2 != 0 }

// appendDetailsKey appends the state file key of a source's details to b.
func (c keyCodec) appendDetailsKey(b []byte, k sourceKey) []byte {
	return c.appendKey(append(b, detailsKeyPrefix...), k)
}

// appendDetails appends the details of a source to b. It returns nil if the source has none.
func appendDetails(b []byte, r *sourceRecord, hist *offenceHistory) []byte {
	// Without details, Load derives the counts from the credit.
	hasCounts := r.messageCount > 0 || r.loginCount > 0 || r.hasCredit()
	if hist == nil && !hasCounts {
		return nil
	}

	le := binary.LittleEndian
	b = append(b, detailsVersion)
	b = le.AppendUint32(b, r.updatedAt)
	b = le.AppendUint32(b, r.messageCount)
	b = le.AppendUint16(b, r.loginCount)
	if hist == nil {
		return b
	}

	b = le.AppendUint16(b, hist.loginNames)
	b = append(b, packFlags(hist.hasAddress, false))
	b = le.AppendUint64(b, hist.lastAddress)
	b = le.AppendUint32(b, hist.names.overflowedAt)
	b = le.AppendUint32(b, hist.names.replacedAt)
	b = le.AppendUint64(b, uint64(hist.names.earlierNames))

	for _, n := range hist.names.all() {
		b = le.AppendUint32(b, n.hash)
		b = le.AppendUint32(b, n.triedAt)
		b = le.AppendUint16(b, n.recipient)
		b = append(b, byte(n.kind), n.runLen, packFlags(n.penalized, n.counted))
	}
	return b
}

// LoadDetails completes a source that Load has restored. It must be called for each legacy record, after all calls of
// Load. It ignores the records that LoadLegacy reads.
func (s *Scorer) LoadDetails(key, val []byte) error {
	storedKey, ok := bytes.CutPrefix(key, detailsKeyPrefix)
	if !ok {
		return nil
	}

	table := &s.sources
	k, err := table.keys.parseKey(storedKey)
	slot, found := table.lookup(k)
	if err != nil || !found {
		// An earlier release has deleted the source, or the IPv6 prefix length has changed.
		table.expiredKeys = append(table.expiredKeys, string(key))
		return nil
	}

	r := table.recordAt(slot)
	r.hasStoredDetails = true
	if !isValidDetails(val) {
		table.dirty.add(slot)
		return invalidRecordf("malformed details")
	}

	le := binary.LittleEndian
	messages := le.Uint32(val[5:])
	logins := le.Uint16(val[9:])

	hist := table.history(r)
	historyDetails := val[storedCountsSize:]
	isCurrent := le.Uint32(val[1:]) == r.updatedAt && (hist != nil) == (len(historyDetails) > 0)
	if !isCurrent { // an earlier release has changed the source
		r.messageCount = max(r.messageCount, messages)
		r.loginCount = max(r.loginCount, logins)
		table.dirty.add(slot)
		return nil
	}

	r.messageCount = messages
	r.loginCount = logins
	if hist != nil {
		hist.parseDetails(historyDetails)
	}
	return nil
}

func isValidDetails(val []byte) bool {
	if len(val) == 0 || len(val) > maxDetailsSize || val[0] != detailsVersion {
		return false
	}

	namesSize := len(val) - storedCountsSize - storedHistoryDetailsSize
	hasWholeNames := namesSize >= 0 && namesSize%storedNameSize == 0
	return len(val) == storedCountsSize || hasWholeNames
}

func (h *offenceHistory) parseDetails(b []byte) {
	le := binary.LittleEndian
	h.loginNames = le.Uint16(b)
	h.hasAddress, _ = unpackFlags(b[2])
	h.lastAddress = le.Uint64(b[3:])
	h.names = nameList{
		overflowedAt: le.Uint32(b[11:]),
		replacedAt:   le.Uint32(b[15:]),
		earlierNames: sketch.Hashes64(le.Uint64(b[19:])),
	}

	for b = b[storedHistoryDetailsSize:]; len(b) > 0; b = b[storedNameSize:] {
		name := triedName{
			hash:      le.Uint32(b),
			triedAt:   le.Uint32(b[4:]),
			recipient: le.Uint16(b[8:]),
			kind:      nameKind(b[10]),
			runLen:    b[11],
		}
		name.penalized, name.counted = unpackFlags(b[12])
		h.names.names[h.names.len] = name
		h.names.len++
	}
}
