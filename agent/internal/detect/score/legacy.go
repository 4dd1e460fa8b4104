package score

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file reads score records in the format of release 0.1.0. Releases up to 0.3.0 wrote this format, but the current
// one does not. A legacy record is deleted when its source is evicted or saved in the current format.
//
// A record is little endian and has the following fields, under their names in 0.1.0 (sizes in bytes):
//
//	version (1), at, until (4 each), points, offences, fails, accepted, logins (float32 each), names (8),
//	acceptedNow, loginsNow (2 each), two shares of the points (2 each) and their causes (1 each),
//	repeat, flags (1 each), number of counts (1)
//
// If there are counts or names, it continues with:
//
//	first, last (4 each), for each count its kind (1) and number (2),
//	if the source has delivered mail since: at (4), deliveries (float32), a bit for each recipient (16),
//	a bit for each unknown recipient (8)
const (
	legacyVersion        = 4
	legacyFixedSize      = 1 + 2*4 + 5*4 + 8 + 2*2 + 2*2 + 2 + 2 + 1
	legacyDeliveriesSize = 4 + 4 + 16
	legacyFlagHeld       = 1 << 6

	legacyNetworkKeyTag  = 'w' // byte that marks a network's record in the state file keys of release 0.1.0
	minLegacyNetworkSize = 20
)

// LoadLegacy restores a record in the format of 0.1.0, which holds a source's credit, offences and number of blocks.
func (s *Scorer) LoadLegacy(key, val []byte) error {
	if len(key) < 2 || key[0] != auxKeyPrefix {
		return s.sources.loadLegacy(key, val)
	}

	tag, rest := key[1], key[2:]
	switch {
	case tag == volumeKeyTag && len(rest) == 1:
		return s.site.volume.load(rest[0], val)
	case tag == sharedAddrKeyTag:
		return s.site.sharedAddrs.load(rest, val)
	case tag == recentSetKeyTag:
		return s.site.loadRecentKeys(rest, val)
	case tag == legacyNetworkKeyTag && len(rest) == networkKeySize && len(val) >= minLegacyNetworkSize:
		return s.networks.loadLegacy(rest, val)
	}
	return nil // details are read by LoadDetails, and other record types, such as warnings, are no longer used
}

func (t *sourceTable) loadLegacy(key, val []byte) error {
	k, err := t.parseStoredKey(key, val)
	if err != nil {
		return err
	}

	r, err := parseLegacyRecord(k, val)
	if err != nil {
		return err
	}
	hist, err := r.parseLegacyHistory(val)
	if err != nil {
		return err
	}

	t.restore(k, r, hist)
	return nil
}

func parseLegacyRecord(k sourceKey, val []byte) (sourceRecord, error) {
	if len(val) < legacyFixedSize || val[0] != legacyVersion {
		return sourceRecord{}, fmt.Errorf("%w: unsupported version", errInvalidRecord)
	}

	le := binary.LittleEndian
	float := func(at int) float32 { return math.Float32frombits(le.Uint32(val[at:])) }
	points := float(9)
	failures := float(17)
	messages := float(21)
	logins := float(25)
	for _, v := range [...]float32{points, failures, messages, logins} {
		if !(v >= 0 && v <= 1e9) {
			return sourceRecord{}, fmt.Errorf("%w: value %v is out of range", errInvalidRecord, v)
		}
	}

	r := sourceRecord{key: k.hi, updatedAt: le.Uint32(val[1:]), priorBlocks: val[47], flags: flagHasLegacyRecord}
	if !isValidTime(r.updatedAt) {
		return sourceRecord{}, fmt.Errorf("%w: invalid timestamp", errInvalidRecord)
	}
	until := le.Uint32(val[5:])
	wasBlocked := until != 0 && val[48]&legacyFlagHeld == 0
	if wasBlocked && r.priorBlocks < math.MaxUint8 {
		r.priorBlocks++
	}

	// Release 0.1.0 counted only a tenth of the messages in a burst until the burst ended, so add the other nine
	// tenths.
	const burstStart = 30
	acceptedNow := int(le.Uint16(val[37:]))
	messages += 0.9 * float32(max(0, acceptedNow-burstStart))

	// The record has two shares of the points, each with a cause.
	for i, at := range [...]int{41, 43} {
		part := points * float32(le.Uint16(val[at:])) / math.MaxUint16
		switch block.Cause(val[45+i]) {
		case block.NoCause:
		case block.Dictionary, block.Trap:
			r.scores[rules.CategoryDictionary] += part
		case block.DNSBL:
			r.scores[rules.CategorySpam] += part
		default:
			r.scores[rules.CategoryProtocol] += part
		}
	}

	r.scores[rules.CategoryBruteForce] = 20 * (failures - logins)
	for _, c := range [...]rules.Category{rules.CategoryDictionary, rules.CategorySpam} {
		r.scores[c] += messages * rules.Defaults[rules.MessageAccepted].Points[c]
	}
	for c := range r.scores {
		r.scores[c] = min(max(r.scores[c], minScore), maxScore)
	}

	r.namesClearedDay = uint8(r.updatedAt / secondsPerDay)
	return r, nil
}

// parseLegacyHistory decodes the event counts of a 0.1.0 record into a history. It also loads the source's rejected
// names and delivered recipients into r.
func (r *sourceRecord) parseLegacyHistory(val []byte) (*offenceCounts, error) {
	le := binary.LittleEndian
	n := int(val[49])
	rest := val[legacyFixedSize:]
	if n == 0 && len(rest) == 0 {
		return nil, nil
	}

	size := 8 + 3*n + 8
	hasValidSize := len(rest) == size || len(rest) == size+legacyDeliveriesSize
	if n == 0 || !hasValidSize {
		return nil, fmt.Errorf("%w: wrong length", errInvalidRecord)
	}

	hist := &offenceCounts{firstOffence: le.Uint32(rest), lastOffence: le.Uint32(rest[4:]), initialScores: r.scores}
	if hist.firstOffence == 0 || hist.lastOffence < hist.firstOffence {
		return nil, fmt.Errorf("%w: invalid timestamps", errInvalidRecord)
	}

	for i := range n {
		entry := rest[8+3*i:]
		kind := maillog.Kind(entry[0])
		if !kind.Has(maillog.Counted) {
			return nil, fmt.Errorf("%w: unknown event kind", errInvalidRecord)
		}
		hist.eventCounts[kind] = le.Uint16(entry[1:])
	}

	r.triedNames = sketch.Hashes64(le.Uint64(rest[len(rest)-8:]))
	if len(rest) > size {
		seen := rest[8+3*n+8:]
		r.recipients = sketch.Hashes128{le.Uint64(seen), le.Uint64(seen[8:])}
	}
	return hist, nil
}

// loadLegacy restores the block count of a network from a 0.1.0 record.
func (t *networkTable) loadLegacy(key, val []byte) error {
	priorBlocks := val[1]
	if until := binary.LittleEndian.Uint32(val[11:]); until != 0 {
		priorBlocks++
	}
	if priorBlocks == 0 {
		return nil
	}

	converted := make([]byte, storedNetworkSize)
	converted[0] = networkVersion
	converted[1] = priorBlocks
	copy(converted[2:], val[15:19]) // updatedAt
	return t.load(key, converted)

}
