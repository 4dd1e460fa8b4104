package trials

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
)

const (
	numShards          = 256
	maxRecordsPerShard = 512
	// retention is how long a record is kept after the end of its block. The next block then counts as the first.
	retention = 30 * 24 * time.Hour
)

// A recordSet holds the records in shards, so that a change does not save all of them.
type recordSet struct {
	shards     [numShards]map[netip.Prefix]record
	unsaved    [numShards]bool
	lastExpiry time.Time
}

func shardOf(p netip.Prefix) int {
	a := p.Addr().As16()
	return int(crc32.ChecksumIEEE(a[:]) % numShards)
}

func (s *recordSet) get(p netip.Prefix) (record, bool) {
	r, ok := s.shards[shardOf(p)][p]
	return r, ok
}

// put stores a record. In a full shard, it replaces the record whose block ends first.
func (s *recordSet) put(p netip.Prefix, r record) {
	n := shardOf(p)
	if s.shards[n] == nil {
		s.shards[n] = map[netip.Prefix]record{}
	}
	shard := s.shards[n]
	old, found := shard[p]
	if !found && len(shard) >= maxRecordsPerShard {
		delete(shard, earliest(shard))
	}
	shard[p] = r
	s.unsaved[n] = s.unsaved[n] || old != r
}

func earliest(shard map[netip.Prefix]record) (first netip.Prefix) {
	var until time.Time
	for p, r := range shard {
		order := r.blockedUntil.Compare(until)
		if !first.IsValid() || order < 0 || order == 0 && p.Compare(first) < 0 {
			first, until = p, r.blockedUntil
		}
	}
	return first
}

func (s *recordSet) removeIf(remove func(netip.Prefix, record) bool) {
	for n, shard := range s.shards {
		before := len(shard)
		maps.DeleteFunc(shard, remove)
		s.unsaved[n] = s.unsaved[n] || len(shard) < before
	}
}

// removeWithin deletes the records of the given prefixes and of the prefixes inside them.
func (s *recordSet) removeWithin(list []netip.Prefix) {
	var networks netkey.PrefixSet
	for _, p := range list {
		if _, found := s.get(p); found {
			delete(s.shards[shardOf(p)], p)
			s.unsaved[shardOf(p)] = true
		}
		if !p.IsSingleIP() {
			networks.Add(p)
		}
	}
	if networks.Len() > 0 {
		s.removeIf(func(p netip.Prefix, _ record) bool {
			_, isInside := networks.Covering(p)
			return isInside
		})
	}
}

// expire deletes the old records, once a day.
func (s *recordSet) expire(now time.Time) {
	if now.Sub(s.lastExpiry).Abs() < 24*time.Hour {
		return
	}
	s.lastExpiry = now
	s.removeIf(func(_ netip.Prefix, r record) bool { return now.Sub(r.blockedUntil) > retention })
}

// A stored shard is a version byte followed by its records, in little endian.
type storedRecord struct {
	Addr                         [16]byte // an IPv4 address is mapped
	Bits                         uint8
	HadMail, HadLogin, WasLifted bool
	Blocks, Trials, NewNames     uint8
	BlockedUntil, Next           int64 // Unix milliseconds
}

const storeVersion = 1

func shardKey(n int) string { return fmt.Sprintf("trials/%02x", n) }

// Save calls put for each shard that has changed. A nil value means that the shard is empty.
func (s *Schedule) Save(put func(name string, value []byte)) {
	for n, shard := range s.records.shards {
		if s.records.unsaved[n] {
			s.records.unsaved[n] = false
			put(shardKey(n), encodeShard(shard))
		}
	}
}

func encodeShard(shard map[netip.Prefix]record) []byte {
	if len(shard) == 0 {
		return nil
	}
	list := make([]storedRecord, 0, len(shard))
	for p, r := range shard {
		list = append(list, storedRecord{
			Addr: p.Addr().As16(), Bits: uint8(p.Bits()),
			HadMail: r.hadMail, HadLogin: r.hadLogin, WasLifted: r.wasLifted,
			Blocks: r.blocks, Trials: r.trials, NewNames: r.newNames,
			BlockedUntil: r.blockedUntil.UnixMilli(), Next: r.next.UnixMilli(),
		})
	}
	b, _ := binary.Append([]byte{storeVersion}, binary.LittleEndian, list) // all fields have a fixed size
	return b
}

// Restore loads the shards that Save wrote; saved returns nil for a missing one. It skips corrupt shards, which the
// next Save replaces, and then returns an error.
func (s *Schedule) Restore(saved func(name string) []byte) (err error) {
	var corrupt [numShards]bool
	size := binary.Size(storedRecord{})
	for n := range numShards {
		b := saved(shardKey(n))
		if b == nil {
			continue
		}
		if len(b)%size != 1 || b[0] != storeVersion {
			err, corrupt[n] = errors.New("invalid probation record"), true
			continue
		}
		list := make([]storedRecord, len(b)/size)
		_, _ = binary.Decode(b[1:], binary.LittleEndian, list) // the length is checked above
		for _, x := range list {
			s.records.put(netip.PrefixFrom(netip.AddrFrom16(x.Addr).Unmap(), int(x.Bits)), record{
				hadMail: x.HadMail, hadLogin: x.HadLogin, wasLifted: x.WasLifted,
				blocks: x.Blocks, trials: x.Trials, newNames: x.NewNames,
				blockedUntil: time.UnixMilli(x.BlockedUntil), next: time.UnixMilli(x.Next),
			})
		}
	}
	s.records.unsaved = corrupt
	return err
}
