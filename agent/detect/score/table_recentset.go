package score

import (
	"encoding/binary"
	"slices"
)

const (
	recentPeriodSeconds = 14 * secondsPerDay
	maxRecentKeys       = 1 << 22 // usual capacity of a recentSet; a key takes about 5 bytes
	recentShards        = 1024
)

// A recentSet remembers for two to four weeks that something was seen, such as a recipient that received mail. It
// stores no time for a key. Instead, time is divided into two-week periods, and the set holds the keys that were added
// in the current period or in the previous one. Adding a key again renews it, by moving it to the current period.
//
// A full set ignores new keys but renews those that it has, so that a flood of new keys does not displace the regular
// ones.
type recentSet struct {
	tag            byte          // identifies the set in the state file
	periods        []*periodKeys // normally two
	len            int           // number of keys in all periods
	capacity       int           // limit of len
	expiredRecords [][]byte      // state file keys to be deleted
	earlier        bloomView     // keys in stored Bloom filters; see store_bloom.go
}

// periodKeys holds the keys of a recentSet that were last added in one period.
type periodKeys struct {
	period uint16 // result of recentPeriod

	// The last 10 bits of a key's hash select its shard. A shard is a sorted slice of the results of recentKey.entry,
	// which takes a third of the memory of a map.
	shards [recentShards][]uint32

	// The state file lists the keys in the order of their addition, so that a commit rewrites only the last record.
	lastRecord uint32 // number of that record
	tail       []byte // encoded keys, from the start of that record

	// isStored reports that the state file has records of the period. Until then, tail stays empty, and the first save
	// encodes all keys. A replay never saves, so it needs no memory for a tail.
	isStored  bool
	isUnsaved bool // keys were added since the last save
}

// A recentKey identifies a name, or a name together with a client.
//
// A name alone has only the 32 bits of hash, so different names can have the same key. On a host with 100,000
// mailboxes, about one unknown recipient in 43,000 passes as a local one.
type recentKey struct {
	hash  uint32
	extra uint16 // 10 further bits are used, which the stored Bloom filters do not have
}

// nameKey returns the key of a recipient or login name.
func nameKey(name uint64) recentKey { return recentKey{hash: shortHash(name)} }

// domainKey returns the key of an address's domain.
func domainKey(address uint64) recentKey { return recentKey{hash: uint32(address)} }

// pairKey returns the key of a name and the hash of a source or network.
func pairKey(name uint64, client uint32) recentKey {
	return recentKey{hash: shortHash(name) ^ client, extra: uint16(client)}
}

// entry returns the form in which a shard stores the key. The shard implies the last 10 bits of the hash, so the extra
// bits take their place.
func (k recentKey) entry() uint32 { return k.hash - k.hash%recentShards + uint32(k.extra%recentShards) }

// all yields the keys of a period.
func (p *periodKeys) all(yield func(recentKey) bool) {
	for n, shard := range p.shards {
		for _, entry := range shard {
			extra := entry % recentShards
			if !yield(recentKey{hash: entry - extra + uint32(n), extra: uint16(extra)}) {
				return
			}
		}
	}
}

// recentPeriod returns the number of two-week periods from the Unix epoch to the given time.
func recentPeriod(at uint32) uint16 { return uint16(at / recentPeriodSeconds) }

// isNear reports whether the keys count as recent in the given period. That includes the keys of the next period,
// because log lines may be out of order.
func (p *periodKeys) isNear(period uint16) bool { return p.period+1 >= period && p.period <= period+1 }

// search returns the shard of a key, and the position that the key has or would have in it.
func (p *periodKeys) search(k recentKey) (shard *[]uint32, i int, found bool) {
	shard = &p.shards[k.hash%recentShards]
	i, found = slices.BinarySearch(*shard, k.entry())
	return shard, i, found
}

// find returns the part of the set that has a key which is recent in the given period, or nil.
func (s *recentSet) find(k recentKey, period uint16) *periodKeys {
	for _, p := range s.periods {
		if _, _, found := p.search(k); found && p.isNear(period) {
			return p
		}
	}
	return nil
}

// keysOf returns the keys of a period, and creates the period if necessary.
func (s *recentSet) keysOf(period uint16) *periodKeys {
	for _, p := range s.periods {
		if p.period == period {
			return p
		}
	}

	p := &periodKeys{period: period}
	s.periods = append(s.periods, p)
	return p
}

// has reports whether a key is in the set at the given time.
func (s *recentSet) has(k recentKey, at uint32) bool {
	return s.find(k, recentPeriod(at)) != nil || s.earlier.has(k.hash, at)
}

// mayHave is like has, but is also true if the set is full and may have ignored the key.
func (s *recentSet) mayHave(k recentKey, at uint32) bool { return s.isFull() || s.has(k, at) }

// add inserts or renews a key that was seen at the given time.
func (s *recentSet) add(k recentKey, at uint32) {
	period := recentPeriod(at)
	hasChanged := s.insert(k, period)
	if !hasChanged {
		return
	}

	p := s.keysOf(period)
	p.isUnsaved = true
	if p.isStored {
		p.appendToTail(k)
	}
}

func (p *periodKeys) appendToTail(k recentKey) {
	p.tail = binary.BigEndian.AppendUint32(p.tail, k.hash)
	p.tail = binary.BigEndian.AppendUint16(p.tail, k.extra)
}

// insert adds a key to a period, or moves it there from the previous one. It reports whether the set has changed.
func (s *recentSet) insert(k recentKey, period uint16) bool {
	old := s.find(k, period)
	if old == nil && s.isFull() {
		return false
	}
	if old != nil {
		if old.period >= period {
			return false // the key is up to date
		}

		// Take the key out of the previous period.
		shard, i, _ := old.search(k)
		*shard = slices.Delete(*shard, i, i+1)
		s.len--
	}

	shard, i, _ := s.keysOf(period).search(k)
	if n := len(*shard); n == cap(*shard) { // grow by an eighth, whereas append would double the capacity
		*shard = append(make([]uint32, 0, n+n/8+2), *shard...)
	}
	*shard = slices.Insert(*shard, i, k.entry())
	s.len++
	return true
}

// remove deletes a key. The state file lists the keys in the order of their addition, and a renewed key under both of
// its periods, so the next save writes the whole set again.
func (s *recentSet) remove(k recentKey) {
	before := s.len
	for _, p := range s.periods {
		if shard, i, found := p.search(k); found {
			*shard = slices.Delete(*shard, i, i+1)
			s.len--
		}
	}
	if s.len == before {
		return
	}

	for _, p := range s.periods {
		if p.isStored {
			s.deleteRecords(p)
		}
		p.lastRecord = 0
		p.tail = nil
		p.isStored = false
		p.isUnsaved = true
	}
}

// deleteRecords makes the next save delete the stored records of a period.
func (s *recentSet) deleteRecords(p *periodKeys) {
	for number := range p.lastRecord + 1 {
		s.expiredRecords = append(s.expiredRecords, s.recordKey(p.period, number))
	}
}

func (s *recentSet) isFull() bool { return s.len >= s.capacity }

// expire deletes the keys from before the previous period. A key that is dated in the future, because the system clock
// was wrong, is moved to the current period.
func (s *recentSet) expire(now uint32) {
	period := recentPeriod(now)
	isOutdated := func(p *periodKeys) bool { return !p.isNear(period) }

	for _, p := range s.removePeriods(isOutdated) {
		if p.period > period {
			for k := range p.all {
				s.add(k, now)
			}
		}
	}
}

// removePeriods deletes the periods that match, also from the state file, and returns them.
func (s *recentSet) removePeriods(matches func(*periodKeys) bool) (removed []*periodKeys) {
	for _, p := range s.periods {
		if !matches(p) {
			continue
		}

		removed = append(removed, p)
		s.deleteRecords(p)
		for _, shard := range p.shards {
			s.len -= len(shard)
		}
	}

	s.periods = slices.DeleteFunc(s.periods, matches)
	return removed
}
