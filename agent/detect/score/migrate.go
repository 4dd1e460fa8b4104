package score

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/binread"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file converts the score records of earlier releases.
//
// Releases up to 0.3.0 stored sources and networks in the format of 0.1.0, in the secondary part of the state file.
// They are converted in memory while the state is loaded. Each is then deleted in the transaction that saves its
// replacement, so the next start repeats whatever a crash or a full disk has left undone.

// A migration lists the records of release 0.1.0 that have been read, and are still in the state file.
type migration struct {
	sources     []sourceKey
	networkKeys [][]byte
}

// saveMigrated replaces up to limit old records of sources, and returns their number. It also deletes the old records
// of networks, so the changed networks must be saved in the same transaction.
func (s *Scorer) saveMigrated(limit int, put, putSecondary saveFunc) int {
	for _, key := range s.migration.networkKeys {
		putSecondary(key, nil)
	}
	s.migration.networkKeys = nil

	n := min(limit, len(s.migration.sources))
	if n == 0 {
		return 0
	}

	saveSlot := s.sources.slotSaver(put, putSecondary)
	for _, k := range s.migration.sources[:n] {
		putSecondary(s.keys.appendKey(nil, k), nil)
		if slot, ok := s.sources.lookup(k); ok { // otherwise, the source has expired or was evicted
			saveSlot(slot)
		}
	}

	s.migration.sources = s.migration.sources[n:]
	if len(s.migration.sources) == 0 {
		s.migration.sources = nil // frees the array
	}
	return n
}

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

// migrateSource restores one source from a record in the format of release 0.1.0. The source may have a record in the
// current format too. That one is kept, unless the old record was updated later, as after a rollback.
func (s *Scorer) migrateSource(key, val []byte) error {
	k, err := s.sources.parseKeyOrMarkUnusable(key, val)
	if err != nil {
		return err
	}
	s.migration.sources = append(s.migration.sources, k)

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

	if _, current, _ := s.sources.get(k); current == nil || current.updatedAt < r.updatedAt {
		s.sources.restore(k, r, counts)
	}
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
		flags:           flagInStateFile,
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

// migrateNetwork restores the block count of a network from a record of release 0.1.0, unless the network has a record
// in the current format. It drops the network's points. It ignores records of other types, such as the warnings that
// 0.1.0 stored.
func (s *Scorer) migrateNetwork(key, val []byte) error {
	tag, network := key[1], key[2:]
	if tag != legacyNetworkKeyTag || len(network) != networkKeySize || len(val) < minLegacyNetworkSize {
		return nil
	}
	s.migration.networkKeys = append(s.migration.networkKeys, slices.Clone(key))

	// The record has the number of earlier blocks at offset 1, the end of its block at 11, and its update time at 15.
	priorBlocks := val[1]
	if blockedUntil := binary.LittleEndian.Uint32(val[11:]); blockedUntil != 0 {
		priorBlocks++
	}

	prefixLen, prefixKey := network[0], binary.BigEndian.Uint64(network[1:])
	if current, _ := s.networks.find(prefixKey, prefixLen, onlyIfPresent); current != nil || priorBlocks == 0 {
		return nil
	}

	converted := networkScore{priorBlocks: priorBlocks, updatedAt: binary.LittleEndian.Uint32(val[15:])}
	if err := s.networks.load(network, converted.encode()); err != nil {
		return err
	}
	_, slot := s.networks.find(prefixKey, prefixLen, onlyIfPresent)
	s.networks.dirty.add(slot)
	return nil
}

// migrateFloors lowers the floors that release 0.5.0 left after a block.
func (r *sourceRecord) migrateFloors() {
	if r.highestFloor() > maxDecayFloor {
		r.lowerFloorsAfterBlock()
	}
}

// migrateDetails merges details that do not match their source. After a rollback, releases up to 0.4.0 update a source
// but not its details. The stored names are then outdated, and the stored counts are only lower bounds.
func (t *sourceTable) migrateDetails(slot int, messages uint32, logins uint16) {
	r := t.recordAt(slot)
	r.messageCount = max(r.messageCount, messages)
	r.loginCount = max(r.loginCount, logins)
	t.dirty.add(slot)
}

// migrateSharedAddr converts a stored sharedAddr of version 1, and returns any other record unchanged. In version 1,
// the first pair of bitmaps holds the users. Each bit becomes a user with a partial name, which that user's next login
// completes.
func migrateSharedAddr(val []byte) []byte {
	const bitmapVersion, userBitmapsSize = 1, 2 * 8
	if len(val) != minSharedAddrSize+userBitmapsSize || val[0] != bitmapVersion {
		return val
	}

	in := binread.New(val[1:])
	period := in.Uint32()
	current, previous := sketch.Hashes64(in.Uint64()), sketch.Hashes64(in.Uint64())

	var users []addrUser
	for bit := range uint64(64) {
		name := bit << 58
		user := addrUser{Name: shortHash(name), Period: uint16(period), IsPartial: true}
		if !current.Has(name) {
			user.Period--
		}
		if (current | previous).Has(name) {
			users = append(users, user)
		}
	}

	converted := binary.LittleEndian.AppendUint32([]byte{sharedAddrVersion}, period)
	converted = append(converted, in.Rest...)
	converted, _ = binary.Append(converted, binary.LittleEndian, users) // it cannot fail
	return converted
}

// EachSender calls visit for each source with credit for accepted mail, passing its message count and the time of its
// last activity. It supplies the known senders for a state file that has none.
func (s *Scorer) EachSender(visit func(a netip.Addr, messages uint32, last time.Time)) {
	for slot := range s.sources.usedSlots {
		r := s.sources.recordAt(slot)
		if messages := r.acceptedMessages(); messages > 0 {
			source := s.keys.prefix(s.sources.keyAt(slot))
			visit(source.Addr(), messages, timeFromUnix(r.updatedAt))
		}
	}
}
