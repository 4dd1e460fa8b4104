package score

import (
	"net/netip"
)

// This file stores the scores of the networks (/24, /56 and /48) that contain offenders. The rules that use them are in
// networks.go.

const networkCacheWays = 4

// networkTable is a four-way set-associative cache of network scores: the hash of a network selects a set of four
// slots, and a new network replaces the least offending one in its set. The memory use is therefore fixed.
type networkTable struct {
	keys        keyCodec
	rules       *ruleSet
	sets        [][networkCacheWays]networkScore
	dirty       dirtySet // slots with unsaved changes
	evictedKeys [][]byte // state file keys of evicted networks, to be deleted
}

// init sizes the table for a scorer that tracks the given number of sources.
func (t *networkTable) init(k keyCodec, rules *ruleSet, sources int) {
	t.keys = k
	t.rules = rules
	t.sets = make([][networkCacheWays]networkScore, min(1024, max(16, sources/256)))
	t.dirty = newDirtySet(len(t.sets) * networkCacheWays)
}

func (t *networkTable) scoreAt(slot int) *networkScore {
	return &t.sets[slot/networkCacheWays][slot%networkCacheWays]
}

// These are the values of the last argument of find.
const (
	createIfMissing = true
	onlyIfPresent   = false
)

// find returns the score of a network and its slot. If the network is missing, find either returns nil, or creates it
// in place of the network with the lowest priority in the same set.
func (t *networkTable) find(prefixKey uint64, prefixLen uint8, create bool) (n *networkScore, slot int) {
	i := bucketIndex(t.keys.hash(sourceKey{prefixKey, uint64(prefixLen)}), len(t.sets))
	set := &t.sets[i]

	victim := 0
	for j := range set {
		candidate := &set[j]
		if candidate.prefixKey == prefixKey && candidate.prefixLen == prefixLen {
			return candidate, i*networkCacheWays + j
		}
		if candidate.evictionPriority() < set[victim].evictionPriority() {
			victim = j
		}
	}
	if !create {
		return nil, 0
	}

	n = &set[victim]
	if n.flags&flagInStateFile != 0 {
		t.evictedKeys = append(t.evictedKeys, n.storeKey())
	}
	*n = networkScore{prefixKey: prefixKey, prefixLen: prefixLen}
	return n, i*networkCacheWays + victim
}

// evictionPriority ranks a network for eviction; higher values are kept longer. It is the time of the last offence,
// plus an hour for each point and a day for each earlier block.
func (n *networkScore) evictionPriority() uint64 {
	if n.prefixKey == 0 { // the slot is free
		return 0
	}
	points := uint64(min(n.points, networkThreshold))
	return uint64(n.updatedAt) + secondsPerHour*points + secondsPerDay*uint64(n.priorBlocks)
}

// usedSlots returns the positions of all occupied entries in the network cache.
func (t *networkTable) usedSlots() (slots []int) {
	for slot := range len(t.sets) * networkCacheWays {
		if t.scoreAt(slot).prefixKey != 0 {
			slots = append(slots, slot)
		}
	}
	return slots
}

// overlappingSlots returns the cache positions of the networks that overlap p. It avoids scanning the cache, because
// callers may check as many as 200,000 prefixes. If p is wide enough to contain several networks, it returns nil and
// false, and the caller must scan.
func (t *networkTable) overlappingSlots(p netip.Prefix) (slots []int, narrow bool) {
	isWide4 := p.Addr().Is4() && p.Bits() < 24
	isWide6 := p.Addr().Is6() && p.Bits() < 56
	if isWide4 || isWide6 {
		return nil, false
	}

	for _, parent := range t.keys.parentNets(t.keys.sourceKey(p.Addr())) {
		n, slot := t.find(parent.prefixKey, parent.prefixLen, onlyIfPresent)
		if parent.prefixLen > 0 && n != nil {
			slots = append(slots, slot)
		}
	}
	return slots, true
}
