package known

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/lib/binread"
)

// A stored shard consists of a version byte followed by one little-endian record per source (sizes in bytes):
//
//	key (8), mailDays, account (4 each), lastMailDay, lastOutboundDay, lastLoginDay, lastPeerReportDay (2 each)
//
// The record with hostKey holds the days on which this host accepted mail. It is stored in the first shard.
const (
	storeVersion     = 1
	storedRecordSize = 8 + 2*4 + 4*2

	// maxShardsPerSave keeps each write to the state file short, but still lets all shards be saved within two minutes.
	maxShardsPerSave = 8
)

var errCorruptShard = errors.New("invalid known-sender record")

func shardStateKey(shard int) string { return fmt.Sprintf("known/%03x", shard) }

// Save calls put for each changed shard, in the format that Restore reads. A nil val means that the shard is empty.
// Each call saves at most maxShardsPerSave shards, unless ForceSave was called.
func (s *Sources) Save(put func(name string, val []byte), now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceDay(now)

	// Continue where the last call stopped, so that every shard gets its turn.
	saved := 0
	for range numShards {
		if saved == maxShardsPerSave && !s.saveAll {
			return
		}

		n := s.nextShardToSave
		s.nextShardToSave = (n + 1) % numShards
		if s.shards[n].unsaved {
			s.saveShard(n, put)
			saved++
		}
	}
}

func (s *Sources) saveShard(n int, put func(name string, val []byte)) {
	s.shards[n].unsaved = false
	s.prune(&s.shards[n])
	put(shardStateKey(n), s.encodeShard(n))
}

// ForceSave makes all later calls of Save write every changed shard.
func (s *Sources) ForceSave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saveAll = true
}

// prune deletes the records of sources that are not known and have had no accepted mail or login for retentionDays.
func (s *Sources) prune(sh *shard) {
	for k, r := range sh.records {
		// The counts of login sources are not saved, so forget now a login that they have disqualified.
		if s.hasTooManySources(r.account) && r.lastLoginDay != 0 {
			r.lastLoginDay = 0
			r.account = 0
			sh.records[k] = r
		}

		isRecent := max(r.lastMailDay, r.lastLoginDay)+retentionDays > s.today
		if !isRecent && !s.knownReasons(&r).Known() {
			s.remove(sh, k, &r)
		}
	}
}

// encodeShard returns shard n in its stored format, or nil if it is empty.
func (s *Sources) encodeShard(n int) []byte {
	records := s.shards[n].records
	data := make([]byte, 1, 1+storedRecordSize*(len(records)+1))
	data[0] = storeVersion
	if n == 0 && s.hostRecord.mailDays != 0 {
		data = appendRecord(data, hostKey, &s.hostRecord)
	}
	for k, r := range records {
		data = appendRecord(data, k, &r)
	}

	if len(data) == 1 { // only the version byte
		return nil
	}
	return data
}

func appendRecord(b []byte, k uint64, r *record) []byte {
	le := binary.LittleEndian
	b = le.AppendUint64(b, k)
	b = le.AppendUint32(b, r.mailDays&^flagReported)
	b = le.AppendUint32(b, r.account)
	for _, day := range [...]uint16{r.lastMailDay, r.lastOutboundDay, r.lastLoginDay, r.lastPeerReportDay} {
		b = le.AppendUint16(b, day)
	}
	return b
}

func readRecord(in *binread.Reader) (k uint64, r record) {
	return in.Uint64(), record{
		mailDays:          in.Uint32() &^ flagReported,
		account:           in.Uint32(),
		lastMailDay:       in.Uint16(),
		lastOutboundDay:   in.Uint16(),
		lastLoginDay:      in.Uint16(),
		lastPeerReportDay: in.Uint16(),
	}
}

// Restore loads the shards that Save wrote. The saved callback returns a shard by name, or nil if it is missing. If a
// shard is corrupt, Restore loads the others and returns an error. It reports whether any shard was found.
func (s *Sources) Restore(saved func(name string) []byte, now time.Time) (found bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceDay(now)

	var corrupt [numShards]bool
	for n := range numShards {
		data := saved(shardStateKey(n))
		if data == nil {
			continue
		}

		found = true
		if len(data) == 0 || data[0] != storeVersion || (len(data)-1)%storedRecordSize != 0 {
			err = errCorruptShard
			corrupt[n] = true
			continue
		}

		for in := binread.New(data[1:]); len(in.Rest) > 0; {
			k, r := readRecord(in)
			if k == hostKey {
				s.hostRecord = r
			} else {
				s.put(k, r)
			}
		}
	}

	for i := range s.shards {
		s.shards[i].unsaved = corrupt[i] // overwrite a corrupt shard, or every start would report it
	}
	return found, err
}
