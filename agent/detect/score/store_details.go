package score

import (
	"encoding/binary"

	"github.com/mxshield/mxshield/agent/lib/binread"
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file stores the details of a source: its numbers of messages and logins, and the names for which it was
// rejected. They are a record of their own, in the secondary part of the state file (see store_sources.go). Its key is
// 0xff, 'd' and the key of the source. Its value is little endian (sizes in bytes):
//
//	version (1), updatedAt of the source (4), messageCount (4), loginCount (2)
//
// If the source has an offenceHistory, the value continues with:
//
//	loginNames (2), flags (1), lastAddress (8), overflowedAt (4), replacedAt (4), earlierNames (8),
//	and for each tried name: hash (4), triedAt (4), recipient (2), kind (1), runLen (1), flags (1)
const (
	detailsKeyTag  = 'd'
	detailsVersion = 1

	storedCountsSize         = 1 + 4 + 4 + 2         // the part that every value has
	storedHistoryDetailsSize = 2 + 1 + 8 + 4 + 4 + 8 // the part for an offenceHistory, without its names
	storedNameSize           = 4 + 4 + 2 + 1 + 1 + 1
	maxDetailsSize           = storedCountsSize + storedHistoryDetailsSize + maxTriedNames*storedNameSize
)

var detailsKeyPrefix = []byte{auxKeyPrefix, detailsKeyTag}

// These are the stored flags of a history and of a tried name.
const (
	storedFlagHasAddress      = 1 << 0
	storedFlagOffendedInTrial = 1 << 1
	storedFlagOffsetBounce    = 1 << 2

	storedFlagPenalized  = 1 << 0
	storedFlagCounted    = 1 << 1
	storedFlagAfterBlock = 1 << 2
)

// flagIf returns flag if isSet is true, and otherwise 0.
func flagIf(isSet bool, flag byte) byte {
	if isSet {
		return flag
	}
	return 0
}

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
	historyFlags := flagIf(hist.hasAddress, storedFlagHasAddress)
	historyFlags |= flagIf(hist.names.offendedInTrial, storedFlagOffendedInTrial)
	historyFlags |= flagIf(hist.hasOffsetBounce, storedFlagOffsetBounce)
	b = append(b, historyFlags)
	b = le.AppendUint64(b, hist.lastAddress)
	b = le.AppendUint32(b, hist.names.overflowedAt)
	b = le.AppendUint32(b, hist.names.replacedAt)
	b = le.AppendUint64(b, uint64(hist.names.earlierNames))

	for _, n := range hist.names.all() {
		b = le.AppendUint32(b, n.hash)
		b = le.AppendUint32(b, n.triedAt)
		b = le.AppendUint16(b, n.recipient)
		flags := flagIf(n.penalized, storedFlagPenalized) | flagIf(n.counted, storedFlagCounted)
		flags |= flagIf(n.isAfterBlock, storedFlagAfterBlock)
		b = append(b, byte(n.kind), n.runLen, flags)
	}
	return b
}

// loadDetails completes a source that has been restored. key starts with detailsKeyPrefix.
func (t *sourceTable) loadDetails(key, val []byte) error {
	k, err := t.keys.parseKey(key[len(detailsKeyPrefix):])
	slot, found := t.lookup(k)
	if err != nil || !found { // the source is gone, or the IPv6 prefix length has changed
		t.expiredKeys = append(t.expiredKeys, string(key))
		return nil
	}

	r := t.recordAt(slot)
	r.flags |= flagHasStoredDetails
	if !isValidDetails(val) {
		t.dirty.add(slot) // the next save replaces the details
		return invalidRecordf("malformed details")
	}

	in := binread.New(val[1:])
	updatedAt := in.Uint32()
	messages := in.Uint32()
	logins := in.Uint16()
	hist := t.history(r)
	hasHistoryDetails := len(in.Rest) > 0

	isCurrent := updatedAt == r.updatedAt && (hist != nil) == hasHistoryDetails
	if !isCurrent {
		t.migrateDetails(slot, messages, logins)
		return nil
	}

	r.messageCount = messages
	r.loginCount = logins
	if hist != nil {
		hist.readDetails(in)
	}
	return nil
}

// isValidDetails reports whether val has the version and one of the sizes that appendDetails writes.
func isValidDetails(val []byte) bool {
	if len(val) == 0 || len(val) > maxDetailsSize || val[0] != detailsVersion {
		return false
	}

	namesSize := len(val) - storedCountsSize - storedHistoryDetailsSize
	hasWholeNames := namesSize >= 0 && namesSize%storedNameSize == 0
	return len(val) == storedCountsSize || hasWholeNames
}

// readDetails restores the part of the details that belongs to the history. isValidDetails must have checked them.
func (h *offenceHistory) readDetails(in *binread.Reader) {
	h.loginNames = in.Uint16()
	historyFlags := in.Uint8()
	h.hasAddress = historyFlags&storedFlagHasAddress != 0
	h.hasOffsetBounce = historyFlags&storedFlagOffsetBounce != 0
	h.lastAddress = in.Uint64()
	h.names = nameList{
		overflowedAt: in.Uint32(),
		replacedAt:   in.Uint32(),
		earlierNames: sketch.Hashes64(in.Uint64()),

		offendedInTrial: historyFlags&storedFlagOffendedInTrial != 0,
	}

	for len(in.Rest) > 0 {
		name := triedName{
			hash:      in.Uint32(),
			triedAt:   in.Uint32(),
			recipient: in.Uint16(),
			kind:      nameKind(in.Uint8()),
			runLen:    in.Uint8(),
		}
		flags := in.Uint8()
		name.penalized = flags&storedFlagPenalized != 0
		name.counted = flags&storedFlagCounted != 0
		name.isAfterBlock = flags&storedFlagAfterBlock != 0

		h.names.names[h.names.len] = name
		h.names.len++
	}
}
