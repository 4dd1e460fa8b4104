package known

import (
	"cmp"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file holds the records of sources in shards of limited size, and reports the changes that the eBPF program
// needs. A source is an IPv4 address or an IPv6 /64, identified by its key from netkey.Of. The program has a map of the
// known senders. Each record remembers whether Changes has reported it for that map, so that only differences are
// written.

// MaxSources is the maximum number of sources that are tracked.
const MaxSources = 1 << 20

const (
	shardBits = 10
	numShards = 1 << shardBits
	hostKey   = 0 // map key of the record for this host itself; among addresses, only ::1 maps to this key
)

// A shard holds the sources in one range of hash values. Operations on all sources work shard by shard, so that the
// lock is never held for long.
type shard struct {
	records   map[uint64]record
	deleted   []uint64 // deleted sources that are still in the BPF map
	needsSync bool     // the BPF map may be out of date for this shard
	unsaved   bool     // the shard has changed since Save last wrote it
}

// hash mixes a key with the secret seed. The result determines the shard in the state file, so it must not change.
func (s *Sources) hash(k uint64) uint64 {
	// Two rounds of multiplication by an odd constant, each of which folds the 128-bit product into 64 bits.
	hi, lo := bits.Mul64(k^s.seed, 0x9e3779b97f4a7c15^bits.RotateLeft64(s.seed, 32)|1)
	hi, lo = bits.Mul64(hi^lo, 0xd1342543de82ef95)
	return hi ^ lo
}

// shardFor returns the shard that holds the source with key k.
func (s *Sources) shardFor(k uint64) *shard { return &s.shards[s.hash(k)>>(64-shardBits)] }

// find returns the record of the source with key k.
func (s *Sources) find(k uint64) (record, bool) {
	r, ok := s.shardFor(k).records[k]
	return r, ok
}

// markAllDirty marks every non-empty shard as needing to be saved and to be synchronized with the BPF map.
func (s *Sources) markAllDirty() {
	for i := range s.shards {
		if sh := &s.shards[i]; len(sh.records) > 0 {
			sh.needsSync = true
			sh.unsaved = true
		}
	}
}

// put stores the record of the source with key k, evicting other records if its shard is full.
func (s *Sources) put(k uint64, r record) {
	sh := s.shardFor(k)
	if sh.records == nil {
		sh.records = map[uint64]record{}
	}
	if _, ok := sh.records[k]; !ok && len(sh.records) >= s.shardCapacity {
		s.evict(sh)
	}

	sh.records[k] = r
	sh.needsSync = true
	sh.unsaved = true
}

// retentionPriority ranks a source for eviction; sources with higher values are kept longer. Each day with mail counts
// 2. A login counts 3, and so does mail from a local user, because anyone can send mail on one day. Of two sources with
// the same rank, the one that sent mail more recently is kept longer.
func (s *Sources) retentionPriority(r *record) int {
	reasons := s.knownReasons(r)
	days := r.mailDaysAt(s.today)
	rank := 2 * bits.OnesCount32(days)
	if reasons.Outbound {
		rank += 3
	}
	if reasons.Login {
		rank += 3
	}

	recency := historyDays - min(historyDays, bits.TrailingZeros32(days))
	return rank*32 + recency // recency is below 32, so it only breaks ties
}

// evict removes one eighth of a shard's records, starting with the lowest priority. The sources of crowded networks go
// first, so that an attacker who sends mail from the many addresses of its network displaces only its own.
func (s *Sources) evict(sh *shard) {
	var networks sketch.NetworkCounter
	for k := range sh.records {
		networks.Add(k)
	}

	type candidate struct {
		priority int
		key      uint64
	}
	const uncrowdedPriority = 1 << 16 // exceeds every retentionPriority
	list := make([]candidate, 0, len(sh.records))
	for k, r := range sh.records {
		c := candidate{s.retentionPriority(&r), k}
		if !networks.IsCrowded(k) {
			c.priority += uncrowdedPriority
		}
		list = append(list, c)
	}
	slices.SortFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.priority, b.priority), cmp.Compare(a.key, b.key))
	})

	for _, victim := range list[:len(list)/8] {
		r := sh.records[victim.key]
		if s.knownReasons(&r).KnownLocally() {
			s.evictedToday++
		}
		s.remove(sh, victim.key, &r)
	}
}

// remove deletes a record. If the source is in the BPF map, the next call of Changes reports it as removed.
func (s *Sources) remove(sh *shard, k uint64, r *record) {
	if r.isReported() {
		sh.deleted = append(sh.deleted, k)
		sh.needsSync = true
		s.reportedCount--
	}
	delete(sh.records, k)
}

// Changes returns the sources that have become known since the last call, and those that are no longer known. A source
// that was evicted and has become known again is in both lists. If the all argument is true, Changes returns every
// known source instead.
func (s *Sources) Changes(now time.Time, all bool) (known, removed []netip.Addr) {
	for i := range s.shards {
		known, removed = s.appendShardChanges(&s.shards[i], now, all, known, removed)
	}
	if all {
		return known, nil
	}
	return known, removed
}

// appendShardChanges is Changes for one shard. It appends to known and removed, and updates the records' flagReported.
func (s *Sources) appendShardChanges(
	sh *shard, now time.Time, all bool, known, removed []netip.Addr,
) ([]netip.Addr, []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceDay(now)

	if !sh.needsSync && !all {
		return known, removed
	}

	sh.needsSync = false
	for _, k := range sh.deleted {
		removed = append(removed, netkey.Addr(k))
	}
	sh.deleted = nil

	for k, r := range sh.records {
		isKnown := s.knownReasons(&r).Known()
		hasChanged := isKnown != r.isReported()
		if isKnown && (hasChanged || all) {
			known = append(known, netkey.Addr(k))
		}
		if !hasChanged {
			continue
		}

		r.mailDays ^= flagReported
		sh.records[k] = r
		if isKnown {
			s.reportedCount++
		} else {
			s.reportedCount--
			removed = append(removed, netkey.Addr(k))
		}
	}
	return known, removed
}

// LocallyKnownInShard returns the sources in shard n that are known from this host's own logs. It also returns the
// index of the next shard, or 0 after the last one.
func (s *Sources) LocallyKnownInShard(n int, now time.Time) (list []netip.Addr, next int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceDay(now)

	for k, r := range s.shards[n%numShards].records {
		if s.knownReasons(&r).KnownLocally() {
			list = append(list, netkey.Addr(k))
		}
	}
	return list, (n + 1) % numShards
}
