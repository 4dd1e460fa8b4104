package score

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
)

const (
	recentPeriodSeconds = 14 * 86400
	maxRecentKeys       = 1 << 22 // capacity of a recentSet; a key takes about 9 bytes
	recentShards        = 4096
)

// A recentSet holds the keys that were added in the current two-week period or in the previous one. A full set ignores
// new keys but renews those that it has, so that a flood of new keys does not displace the regular ones.
//
// The keys are divided into shards. A shard is a sorted slice, which takes a third of the memory of a map, and is one
// record in the state file.
type recentSet struct {
	tag     byte // identifies the set in the state file
	shards  map[uint16][]recentEntry
	len     int
	unsaved map[uint16]bool
	earlier bloomView // keys that releases up to 0.5.0 have stored
}

// A recentKey identifies a name, or a name together with a client.
type recentKey struct {
	hash  uint32
	extra uint16 // further bits, which the Bloom filters of earlier releases do not have
}

// nameKey returns the key of a recipient or login name.
func nameKey(name uint64) recentKey { return recentKey{hash: uint32(name >> 32)} }

// domainKey returns the key of an address's domain.
func domainKey(address uint64) recentKey { return recentKey{hash: uint32(address)} }

// pairKey returns the key of a name and the hash of a source or network.
func pairKey(name uint64, client uint32) recentKey {
	return recentKey{hash: uint32(name>>32) ^ client, extra: uint16(client)}
}

func (k recentKey) shard() uint16 { return uint16(k.hash % recentShards) }

// A recentEntry is a recentKey and the period in which it was last added. Embedding the key would add padding.
type recentEntry struct {
	hash   uint32
	extra  uint16
	period uint16
}

func compareEntries(a, b recentEntry) int {
	return cmp.Compare(uint64(a.hash)<<16|uint64(a.extra), uint64(b.hash)<<16|uint64(b.extra))
}

// recentPeriod returns the number of two-week periods from the Unix epoch to the given time.
func recentPeriod(at uint32) uint16 { return uint16(at / recentPeriodSeconds) }

func newRecentSet(tag byte, earlier bloomView) recentSet {
	return recentSet{tag: tag, shards: map[uint16][]recentEntry{}, unsaved: map[uint16]bool{}, earlier: earlier}
}

// find returns the shard of a key, and the position in it that the key has or would have.
func (s *recentSet) find(k recentKey) (shard []recentEntry, i int, found bool) {
	shard = s.shards[k.shard()]
	i, found = slices.BinarySearchFunc(shard, recentEntry{hash: k.hash, extra: k.extra}, compareEntries)
	return shard, i, found
}

// has reports whether a key is in the set at the given time.
func (s *recentSet) has(k recentKey, at uint32) bool {
	shard, i, found := s.find(k)
	return found && shard[i].period+1 >= recentPeriod(at) || s.earlier.has(k.hash, at)
}

// add inserts or renews a key that was seen at the given time.
func (s *recentSet) add(k recentKey, at uint32) {
	shard, i, found := s.find(k)
	period := recentPeriod(at)

	switch {
	case found && shard[i].period < period:
		shard[i].period = period
	case found || s.isFull():
		return
	default:
		if len(shard) == cap(shard) { // append would double the capacity
			shard = append(make([]recentEntry, 0, len(shard)+len(shard)/8+2), shard...)
		}
		s.shards[k.shard()] = slices.Insert(shard, i, recentEntry{k.hash, k.extra, period})
		s.len++
	}
	s.unsaved[k.shard()] = true
}

func (s *recentSet) isFull() bool { return s.len >= maxRecentKeys }

// expire deletes the keys from before the previous period. A key that is dated in the future, because the system clock
// was wrong, is assigned to the current period.
func (s *recentSet) expire(now uint32) {
	period := recentPeriod(now)
	for n, shard := range s.shards {
		for i := range shard {
			if shard[i].period > period+1 {
				shard[i].period = period
				s.unsaved[n] = true
			}
		}

		left := slices.DeleteFunc(shard, func(e recentEntry) bool { return e.period+1 < period })
		if len(left) < len(shard) {
			s.setShard(n, slices.Clone(left))
			s.unsaved[n] = true
		}
	}
}

func (s *recentSet) setShard(n uint16, shard []recentEntry) {
	s.len += len(shard) - len(s.shards[n])
	s.shards[n] = shard
}

// A shard is stored among the legacy records, where earlier releases ignore it. Its key is 0xff, 'R', the tag of the
// set and the number of the shard (2, big endian). Its value has, for each key in ascending order, the hash (4), the
// extra bits (2) and the period (2), in little endian.
const (
	recentSetKeyTag = 'R'
	storedEntrySize = 8
)

// save calls fn with the state file key and value of each changed shard. The value of an empty shard is nil.
func (s *recentSet) save(fn func(key, val []byte)) {
	le := binary.LittleEndian
	for n := range s.unsaved {
		val := slices.Grow([]byte(nil), len(s.shards[n])*storedEntrySize)
		for _, e := range s.shards[n] {
			val = le.AppendUint32(val, e.hash)
			val = le.AppendUint16(val, e.extra)
			val = le.AppendUint16(val, e.period)
		}
		fn(binary.BigEndian.AppendUint16([]byte{auxKeyPrefix, recentSetKeyTag, s.tag}, n), val)
	}
	clear(s.unsaved)
}

// load restores shard n.
func (s *recentSet) load(n uint16, val []byte) error {
	le := binary.LittleEndian
	shard := make([]recentEntry, len(val)/storedEntrySize)
	for i := range shard {
		b := val[i*storedEntrySize:]
		shard[i] = recentEntry{le.Uint32(b), le.Uint16(b[4:]), le.Uint16(b[6:])}
	}

	if len(val)%storedEntrySize != 0 || !slices.IsSortedFunc(shard, compareEntries) {
		return fmt.Errorf("%w: malformed set of hashes", errInvalidRecord)
	}
	s.setShard(n, shard)
	return nil
}
