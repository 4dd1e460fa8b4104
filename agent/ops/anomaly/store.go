package anomaly

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// This file saves a Detector in the agent's state file, a key-value store, and restores it. The accounts are divided
// into shards, and each shard is one record, so that a change rewrites only a few accounts. The records use
// little-endian byte order and have these keys:
//
//	habits/NNN     version (2), then a storedAccount for each account of a shard, followed by its sender
//	               and mail clients if it sends mail; a shard of version 1 has no mail clients
//	habits/site    version (1), then the siteBaseline
//	habits/to/...  the known recipients; see chunk
const (
	siteVersion      = 1 // format version of the siteBaseline record
	shardVersion     = 2
	maxShardsPerSave = 4  // limits how long one call of Save takes
	maxChunksPerSave = 32 // limits the 4 kB recipient chunks that one call of Save writes
	siteKey          = "habits/site"
)

var (
	errCorruptState = errors.New("cannot decode the saved sending baselines of accounts")
	byteOrder       = binary.LittleEndian
)

// storedAccount is the fixed part of an account in the state file.
type storedAccount struct {
	Key                 uint64
	Networks            usualNetworks
	FirstSeen, LastSeen uint32
	HasSender           bool
}

func shardKey(n int) string { return fmt.Sprintf("habits/%03x", n) }

// Save passes changed records to put, in the format that Restore loads. A nil val means that the record is to be
// deleted. Each call saves only some of the changes, unless ForceSave was called. It continues with the shard at which
// the previous call stopped, so that all shards get their turn.
func (d *Detector) Save(put func(name string, val []byte)) {
	d.mu.Lock()
	defer d.mu.Unlock()

	savedShards := 0
	first := d.accounts.nextShardToSave
	for i := range numShards {
		index := (first + i) % numShards
		s := &d.accounts.shards[index]
		isDue := savedShards < maxShardsPerSave || s.mustSaveNow || d.forceSave
		if !s.dirty || !isDue {
			continue
		}

		s.dirty = false
		s.mustSaveNow = false
		put(shardKey(index), s.encode())
		d.accounts.nextShardToSave = index + 1
		savedShards++
	}

	if savedShards > 0 {
		put(siteKey, appendBinary([]byte{siteVersion}, &d.siteBaseline))
	}
	d.recipients.save(put, d.forceSave)
}

// ForceSave makes all later calls of Save write every change.
func (d *Detector) ForceSave() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.forceSave = true
}

// Restore loads the records that Save wrote. The saved callback returns a record by name, or nil if there is none. If a
// record is damaged, Restore loads the others and returns an error.
func (d *Detector) Restore(saved func(name string) []byte, at time.Time) (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for n := range numShards {
		s := &d.accounts.shards[n]
		data := saved(shardKey(n))
		if data != nil && !s.decode(data) {
			// The next Save overwrites a damaged shard, so that the error is not reported again on every start.
			s.accounts = nil
			s.dirty = true
			err = errCorruptState
		}
	}

	if data := saved(siteKey); data != nil {
		var site siteBaseline
		fields, hasKnownVersion := bytes.CutPrefix(data, []byte{siteVersion})
		if hasKnownVersion && decodeAll(fields, &site) && site.isValid() {
			d.siteBaseline = site
		} else {
			err = errCorruptState
			d.accounts.shards[0].dirty = true // saving any shard also saves the site baseline
		}
	}

	if !d.recipients.restore(saved, uint32(at.Unix()), d.periodSeconds) {
		err = errCorruptState
	}
	return err
}

// encode returns the record of the shard, or nil if the shard is empty.
func (s *shard) encode() []byte {
	if len(s.accounts) == 0 {
		return nil
	}

	data := []byte{shardVersion}
	for _, key := range slices.Sorted(maps.Keys(s.accounts)) {
		a := s.accounts[key]
		data = appendBinary(data, &storedAccount{
			Key:       key,
			Networks:  a.networks,
			FirstSeen: a.firstSeen,
			LastSeen:  a.lastSeen,
			HasSender: a.sender != nil,
		})
		if a.sender != nil {
			data = appendBinary(data, a.sender)
			data = appendBinary(data, &a.clients)
		}
	}
	return data
}

// decode replaces the accounts of the shard by those in the output of encode, and reports whether that was valid.
func (s *shard) decode(data []byte) bool {
	r := bytes.NewReader(data)
	version, _ := r.ReadByte() // 0 if data is empty
	if version == 0 || version > shardVersion {
		return false
	}

	s.accounts = map[uint64]*account{}
	for r.Len() > 0 {
		var stored storedAccount
		if binary.Read(r, byteOrder, &stored) != nil {
			return false
		}

		a := &account{networks: stored.Networks, firstSeen: stored.FirstSeen, lastSeen: stored.LastSeen}
		if stored.HasSender {
			a.sender = new(sender)
			if binary.Read(r, byteOrder, a.sender) != nil || !a.sender.isValid() {
				return false
			}
			if version > 1 && binary.Read(r, byteOrder, &a.clients) != nil { // version 1 has no mail clients
				return false
			}
		}
		s.accounts[stored.Key] = a
	}
	return true
}

// isValid reports whether all scores of a restored sender are finite.
func (s *sender) isValid() bool {
	return !slices.ContainsFunc(s.Points[:], func(p float32) bool {
		return math.IsNaN(float64(p)) || math.IsInf(float64(p), 0)
	})
}

func appendBinary(to []byte, v any) []byte {
	to, err := binary.Append(to, byteOrder, v)
	if err != nil {
		panic(err) // only a type without a fixed size causes an error
	}
	return to
}

// decodeAll decodes data into v, and reports whether v has exactly the size of data.
func decodeAll(data []byte, v any) bool {
	n, err := binary.Decode(data, byteOrder, v)
	return err == nil && n == len(data)
}
