package score

import (
	"encoding/binary"
	"fmt"
	"slices"
)

const (
	recentPeriodSeconds = 14 * 86400
	maxRecentKeys       = 1 << 22 // capacity of a recentSet; a key takes about 5 bytes
	recentShards        = 1024
)

// A recentSet holds the keys that were added in the current two-week period or in the previous one. A full set ignores
// new keys but renews those that it has, so that a flood of new keys does not displace the regular ones.
//
// The keys are divided into shards. A shard is a sorted slice, which takes a third of the memory of a map, and is one
// record in the state file.
type recentSet struct {
	tag     byte           // identifies the set in the state file
	periods []periodShards // normally two
	len     int
	unsaved map[shardID]bool
	earlier bloomView // keys that releases up to 0.5.0 have stored
}

type periodShards struct {
	period uint16
	shards *[recentShards][]uint32
}

// A recentKey identifies a name, or a name together with a client.
type recentKey struct {
	hash  uint32
	extra uint16 // 10 further bits are used, which the Bloom filters of earlier releases do not have
}

// nameKey returns the key of a recipient or login name.
func nameKey(name uint64) recentKey { return recentKey{hash: uint32(name >> 32)} }

// domainKey returns the key of an address's domain.
func domainKey(address uint64) recentKey { return recentKey{hash: uint32(address)} }

// pairKey returns the key of a name and the hash of a source or network.
func pairKey(name uint64, client uint32) recentKey {
	return recentKey{hash: uint32(name>>32) ^ client, extra: uint16(client)}
}

// A shardID identifies the keys that were last added in one period, and whose hashes end in the same 10 bits.
type shardID struct{ period, number uint16 }

func (k recentKey) shard(period uint16) shardID {
	return shardID{period, uint16(k.hash % recentShards)}
}

// entry returns the bits of the key that its shard does not imply.
func (k recentKey) entry() uint32 { return k.hash - k.hash%recentShards + uint32(k.extra%recentShards) }

// recentPeriod returns the number of two-week periods from the Unix epoch to the given time.
func recentPeriod(at uint32) uint16 { return uint16(at / recentPeriodSeconds) }

func newRecentSet(tag byte, earlier bloomView) recentSet {
	return recentSet{tag: tag, unsaved: map[shardID]bool{}, earlier: earlier}
}

// find returns the shard and the position of a key that is recent in the given period. It also searches the next
// period, because log lines may be out of order.
func (s *recentSet) find(k recentKey, period uint16) (id shardID, i int, found bool) {
	for _, p := range [...]uint16{period, period - 1, period + 1} {
		id = k.shard(p)
		if i, found = slices.BinarySearch(s.shard(id), k.entry()); found {
			break
		}
	}
	return id, i, found
}

// has reports whether a key is in the set at the given time.
func (s *recentSet) has(k recentKey, at uint32) bool {
	_, _, found := s.find(k, recentPeriod(at))
	return found || s.earlier.has(k.hash, at)
}

// add inserts or renews a key that was seen at the given time.
func (s *recentSet) add(k recentKey, at uint32) {
	period := recentPeriod(at)
	id, i, found := s.find(k, period)
	switch {
	case found && id.period < period:
		s.setShard(id, slices.Delete(s.shard(id), i, i+1))
	case found || s.isFull():
		return
	}

	id = k.shard(period)
	shard := s.shard(id)
	if len(shard) == cap(shard) { // append would double the capacity
		shard = append(make([]uint32, 0, len(shard)+len(shard)/8+2), shard...)
	}
	i, _ = slices.BinarySearch(shard, k.entry())
	s.setShard(id, slices.Insert(shard, i, k.entry()))
}

func (s *recentSet) isFull() bool { return s.len >= maxRecentKeys }

// shardsOf returns the shards of a period, or nil.
func (s *recentSet) shardsOf(period uint16) *[recentShards][]uint32 {
	for _, p := range s.periods {
		if p.period == period {
			return p.shards
		}
	}
	return nil
}

func (s *recentSet) shard(id shardID) []uint32 {
	if shards := s.shardsOf(id.period); shards != nil {
		return shards[id.number]
	}
	return nil
}

func (s *recentSet) setShard(id shardID, shard []uint32) {
	if s.shardsOf(id.period) == nil {
		s.periods = append(s.periods, periodShards{id.period, new([recentShards][]uint32)})
	}
	s.len += len(shard) - len(s.shard(id))
	s.shardsOf(id.period)[id.number] = shard
	s.unsaved[id] = true
}

// expire deletes the keys from before the previous period. A key that is dated in the future, because the system clock
// was wrong, is moved to the current period.
func (s *recentSet) expire(now uint32) {
	period := recentPeriod(now)
	isOutdated := func(p periodShards) bool { return p.period+1 < period || p.period > period+1 }
	for _, p := range s.periods {
		if !isOutdated(p) {
			continue
		}

		for n, shard := range p.shards {
			if len(shard) == 0 {
				continue
			}
			if p.period > period {
				current := shardID{period, uint16(n)}
				merged := slices.Concat(s.shard(current), shard)
				slices.Sort(merged)
				s.setShard(current, slices.Compact(merged))
			}
			s.setShard(shardID{p.period, uint16(n)}, nil)
		}
	}
	s.periods = slices.DeleteFunc(s.periods, isOutdated)
}

// A shard is stored among the legacy records, where earlier releases ignore it. Its key is 0xff, 'R', the tag of the
// set, the period (2) and the number (2). Its value has the entries (4 each) in ascending order. All are big endian.
const recentSetKeyTag = 'R'

// save calls fn with the state file key and value of each changed shard. The value of an empty shard is nil.
func (s *recentSet) save(fn func(key, val []byte)) {
	be := binary.BigEndian
	for id := range s.unsaved {
		key := be.AppendUint16([]byte{auxKeyPrefix, recentSetKeyTag, s.tag}, id.period)
		val := slices.Grow([]byte(nil), 4*len(s.shard(id)))
		for _, entry := range s.shard(id) {
			val = be.AppendUint32(val, entry)
		}
		fn(be.AppendUint16(key, id.number), val)
	}
	clear(s.unsaved)
}

// load restores a shard. k is the part of its key that follows the tag.
func (s *recentSet) load(k, val []byte) error {
	be := binary.BigEndian
	shard := make([]uint32, len(val)/4)
	for i := range shard {
		shard[i] = be.Uint32(val[4*i:])
	}
	if len(k) != 4 || be.Uint16(k[2:]) >= recentShards || len(val)%4 != 0 || !slices.IsSorted(shard) {
		return fmt.Errorf("%w: malformed set of hashes", errInvalidRecord)
	}

	id := shardID{be.Uint16(k), be.Uint16(k[2:])}
	s.setShard(id, shard)
	delete(s.unsaved, id)
	return nil
}
