package score

import (
	"encoding/binary"
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/binread"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file reads score records in the format of release 0.1.0. Releases up to 0.3.0 wrote this format, but the current
// one does not. A legacy record is deleted when its source is evicted or saved in the current format.

// A legacyRecord is the fixed part of a stored source, in little endian. The fields have their names of release 0.1.0.
// If the source has event counts or names, the record continues as follows (sizes in bytes):
//
//	first, last (4 each), for each count its kind (1) and number (2),
//	if the source has delivered mail since: at (4), deliveries (float32), a bit for each recipient (16),
//	a bit for each unknown recipient (8)
type legacyRecord struct {
	Version uint8
	At      uint32 // time of the last update
	Until   uint32 // end of the source's block, or 0

	Points, Offences, Fails, Accepted, Logins float32

	Names                  uint64
	AcceptedNow, LoginsNow uint16 // in the current burst

	Shares [2]uint16      // two parts of Points, as fractions of 65535
	Causes [2]block.Cause // the cause of each part

	Repeat    uint8 // number of earlier blocks
	Flags     uint8
	NumCounts uint8
}

const (
	legacyVersion  = 4
	legacyFlagHeld = 1 << 6 // in legacyRecord.Flags: Until is not the end of a block

	legacyNetworkKeyTag  = 'w' // byte that marks a network's record in the state file keys of release 0.1.0
	minLegacyNetworkSize = 20
)

// loadLegacy restores one source from a record in the format of release 0.1.0.
func (t *sourceTable) loadLegacy(key, val []byte) error {
	k, err := t.parseKeyOrMarkUnusable(key, val)
	if err != nil {
		return err
	}

	var stored legacyRecord
	size, err := binary.Decode(val, binary.LittleEndian, &stored)
	if err != nil || stored.Version != legacyVersion {
		return invalidRecordf("unsupported version")
	}
	r, err := stored.convert(k)
	if err != nil {
		return err
	}
	counts, err := r.parseLegacyHistory(val[size:], int(stored.NumCounts))
	if err != nil {
		return err
	}

	t.restore(k, r, counts)
	return nil
}

// convert returns the current form of the record. Release 0.1.0 had one score and separate counts of messages and
// logins, from which convert estimates the score of each category.
func (old *legacyRecord) convert(k sourceKey) (sourceRecord, error) {
	for _, v := range [...]float32{old.Points, old.Fails, old.Accepted, old.Logins} {
		if !(v >= 0 && v <= 1e9) { // also true for NaN
			return sourceRecord{}, invalidRecordf("value %v is out of range", v)
		}
	}
	if !isValidTime(old.At) {
		return sourceRecord{}, invalidRecordf("invalid timestamp")
	}

	r := sourceRecord{
		key:             k.hi,
		updatedAt:       old.At,
		namesClearedDay: uint8(old.At / secondsPerDay),
		priorBlocks:     old.Repeat,
		flags:           flagHasLegacyRecord,
	}
	wasBlocked := old.Until != 0 && old.Flags&legacyFlagHeld == 0
	if wasBlocked {
		addCapped(&r.priorBlocks, 1)
	}

	// The cause of each share of the points selects its category.
	for i, share := range old.Shares {
		points := old.Points * float32(share) / math.MaxUint16
		switch old.Causes[i] {
		case block.NoCause:
		case block.Dictionary, block.Trap:
			r.scores[rules.CategoryDictionary] += points
		case block.DNSBL:
			r.scores[rules.CategorySpam] += points
		default:
			r.scores[rules.CategoryProtocol] += points
		}
	}

	const pointsPerLogin = 20
	r.scores[rules.CategoryBruteForce] = pointsPerLogin * (old.Fails - old.Logins)

	// Release 0.1.0 counted only a tenth of the messages in a burst until the burst ended, so add the other nine
	// tenths.
	const burstStart = 30
	messages := old.Accepted + 0.9*float32(max(0, int(old.AcceptedNow)-burstStart))
	for _, c := range [...]rules.Category{rules.CategoryDictionary, rules.CategorySpam} {
		r.scores[c] += messages * rules.Defaults[rules.MessageAccepted].Points[c]
	}

	for c := range r.scores {
		r.scores[c] = min(max(r.scores[c], minScore), maxScore)
	}
	return r, nil
}

// parseLegacyHistory decodes the bytes that follow a legacyRecord, and returns their event counts, or nil if there are
// none. It also loads the source's rejected names and delivered recipients into r.
func (r *sourceRecord) parseLegacyHistory(b []byte, numCounts int) (*offenceCounts, error) {
	if numCounts == 0 && len(b) == 0 {
		return nil, nil
	}

	const timesSize, countSize, deliveriesSize, namesSize = 8, 3, 24, 8
	countsEnd := timesSize + countSize*numCounts
	hasDeliveries := len(b) == countsEnd+deliveriesSize+namesSize
	hasValidSize := hasDeliveries || len(b) == countsEnd+namesSize
	if numCounts == 0 || !hasValidSize {
		return nil, invalidRecordf("wrong length")
	}

	in := binread.New(b)
	counts := &offenceCounts{firstOffence: in.Uint32(), lastOffence: in.Uint32(), initialScores: r.scores}
	if counts.firstOffence == 0 || counts.lastOffence < counts.firstOffence {
		return nil, invalidRecordf("invalid timestamps")
	}

	for range numCounts {
		kind := maillog.Kind(in.Uint8())
		if !kind.Has(maillog.Counted) {
			return nil, invalidRecordf("unknown event kind")
		}
		counts.eventCounts[kind] = in.Uint16()
	}

	if hasDeliveries {
		in.Bytes(8) // skip the time and the number of the deliveries
		r.acceptedNames = sketch.Hashes128{in.Uint64(), in.Uint64()}
	}
	r.triedNames = sketch.Hashes64(in.Uint64())
	return counts, nil
}

// loadLegacy restores the block count of a network from a 0.1.0 record. It drops the network's points.
func (t *networkTable) loadLegacy(key, val []byte) error {
	// The record has the number of earlier blocks at offset 1, the end of its block at 11, and its update time at 15.
	priorBlocks := val[1]
	if blockedUntil := binary.LittleEndian.Uint32(val[11:]); blockedUntil != 0 {
		priorBlocks++
	}
	if priorBlocks == 0 {
		return nil
	}

	converted := networkScore{priorBlocks: priorBlocks, updatedAt: binary.LittleEndian.Uint32(val[15:])}
	return t.load(key, converted.encode())
}
