package known

import (
	"cmp"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// MaxSources is the maximum number of sources that are tracked.
const MaxSources = 1 << 20

const (
	numShards = 1 << 10
	hostKey   = 0 // map key of the record for this host itself; among addresses, only ::1 maps to this key
)

// A shard holds the sources in one range of hash values. Operations on all sources work shard by shard, so that the
// lock is never held for long.
type shard struct {
	records   map[uint64]record
	deleted   []uint64 // deleted sources that are still in the BPF map
	needsSync bool     // the BPF map may be out of date for this shard
	unsaved   bool
}

// hash mixes a key with the secret seed.
func (s *Sources) hash(k uint64) uint64 {
	hi, lo := bits.Mul64(k^s.seed, 0x9e3779b97f4a7c15^bits.RotateLeft64(s.seed, 32)|1)
	hi, lo = bits.Mul64(hi^lo, 0xd1342543de82ef95)
	return hi ^ lo
}

// shardFor returns the shard that holds the source with hash h.
func (s *Sources) shardFor(h uint64) *shard { return &s.shards[h>>(64-10)] }

// markAllDirty marks every non-empty shard as needing to be saved and to be synchronized with the BPF map.
func (s *Sources) markAllDirty() {
	for i := range s.shards {
		if x := &s.shards[i]; len(x.records) > 0 {
			x.needsSync = true
			x.unsaved = true
		}
	}
}

// put stores a record in a shard, evicting other records if the shard is full.
func (s *Sources) put(x *shard, k uint64, r record) {
	if x.records == nil {
		x.records = map[uint64]record{}
	}
	if _, ok := x.records[k]; !ok && len(x.records) >= s.shardCapacity {
		s.evict(x)
	}
	x.records[k] = r
	x.needsSync = true
	x.unsaved = true
}

// retentionPriority ranks a source for eviction; sources with higher values are kept longer. Of two sources with the
// same rank, the one that sent mail more recently is kept longer. A login or mail from a local user counts for more
// than mail on one day, which anyone can send.
func (s *Sources) retentionPriority(r *record) int {
	w := s.knownReasons(r)
	days := r.mailDaysAt(s.today)
	rank := 2 * bits.OnesCount32(days)
	if w.Outbound {
		rank += 3
	}
	if w.Login {
		rank += 3
	}
	return rank*32 + historyDays - min(historyDays, bits.TrailingZeros32(days))
}

// evict removes one eighth of a shard's records, starting with the lowest priority. The sources of crowded networks go
// first, so that an attacker who sends mail from the many addresses of its network displaces only its own.
func (s *Sources) evict(x *shard) {
	type candidate struct {
		priority int
		key      uint64
	}
	list := make([]candidate, 0, len(x.records))
	var networks sketch.NetworkCounter
	for k := range x.records {
		networks.Add(k)
	}
	const uncrowdedPriority = 1 << 16 // exceeds every retentionPriority
	for k, r := range x.records {
		c := candidate{s.retentionPriority(&r), k}
		if !networks.IsCrowded(k) {
			c.priority += uncrowdedPriority
		}
		list = append(list, c)
	}
	slices.SortFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.priority, b.priority), cmp.Compare(a.key, b.key))
	})
	for _, p := range list[:len(list)/8] {
		r := x.records[p.key]
		if s.knownReasons(&r).KnownLocally() {
			s.evictedToday++
		}
		s.remove(x, p.key, &r)
	}
}

func (s *Sources) remove(x *shard, k uint64, r *record) {
	if r.mailDays&flagReported != 0 {
		x.deleted = append(x.deleted, k)
		x.needsSync = true
		s.reportedCount--
	}
	delete(x.records, k)
}

// Changes returns the sources that have become known since the last call, and those that are no longer known. A source
// that was evicted and has become known again is in both lists. If the all argument is true, Changes returns every
// known source instead.
func (s *Sources) Changes(now time.Time, all bool) (known, removed []netip.Addr) {
	for i := range s.shards {
		known, removed = s.appendShardChanges(&s.shards[i], now, all, known, removed)
	}
	return known, removed
}

func (s *Sources) appendShardChanges(x *shard, now time.Time, all bool, known, removed []netip.Addr) (_, _ []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceDay(now)
	if !x.needsSync && !all {
		return known, removed
	}
	x.needsSync = false
	if !all {
		for _, k := range x.deleted {
			removed = append(removed, netkey.Addr(k))
		}
	}
	x.deleted = nil
	for k, r := range x.records {
		is := s.knownReasons(&r).Known()
		was := r.mailDays&flagReported != 0
		if is && (all || !was) {
			known = append(known, netkey.Addr(k))
		} else if was && !is && !all {
			removed = append(removed, netkey.Addr(k))
		}
		if is != was {
			r.mailDays ^= flagReported
			x.records[k] = r
			if is {
				s.reportedCount++
			} else {
				s.reportedCount--
			}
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
