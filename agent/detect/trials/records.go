package trials

import (
	"cmp"
	"hash/crc32"
	"maps"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

const (
	numShards          = 256
	maxRecordsPerShard = 512
	// retention is how long a record is kept after the end of its block. The next block then counts as the first.
	retention = 30 * 24 * time.Hour
)

// A recordSet holds what is remembered about the trials of each blocked client or network, by prefix. It is divided
// into shards, each of which is one entry of the state file, so that a change does not rewrite all records.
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
	isSame := old.stored(p) == r.stored(p) && old.extension(p) == r.extension(p) && old.daily.day == r.daily.day
	s.unsaved[n] = s.unsaved[n] || !isSame || old.attempts != r.attempts
}

// earliest returns the prefix of the record whose block ends first.
func earliest(shard map[netip.Prefix]record) (first netip.Prefix) {
	var until time.Time
	for p, r := range shard {
		// Ties are broken by the prefix, so that the result does not depend on the order of the map.
		order := cmp.Or(r.until.Compare(until), p.Compare(first))
		if !first.IsValid() || order < 0 {
			first = p
			until = r.until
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

// expire deletes the old records, and the recipient hashes that are no longer needed. It works once a day.
func (s *recordSet) expire(now time.Time) {
	if now.Sub(s.lastExpiry).Abs() < 24*time.Hour {
		return
	}
	s.lastExpiry = now

	s.removeIf(func(_ netip.Prefix, r record) bool { return now.Sub(r.until) > retention })
	for _, shard := range s.shards {
		for p, r := range shard {
			if len(r.recipients) > 0 && now.After(r.until.Add(queueLifetime)) {
				r.recipients = nil
				s.put(p, r)
			}
		}
	}
}
