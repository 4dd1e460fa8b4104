package score

import (
	"encoding/binary"
	"math"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/lib/binread"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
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

// A network score is stored in the state file as follows (little endian, sizes in bytes): version (1), priorBlocks (1),
// updatedAt (4), evaluatedAt (4), points (float32), offenders (32). The record's key is 0xff, 'n', the prefix length
// (1) and the first 64 bits of the network, encoded like sourceKey.hi.
const (
	networkKeyTag     = 'n'
	networkVersion    = 1
	networkKeySize    = 1 + 8 // without 0xff and the tag
	storedNetworkSize = 2 + 3*4 + 32
)

func (n *networkScore) storeKey() []byte {
	return binary.BigEndian.AppendUint64([]byte{auxKeyPrefix, networkKeyTag, n.prefixLen}, n.prefixKey)
}

func (t *networkTable) save(put, putLegacy saveFunc) {
	for _, key := range t.evictedKeys {
		prefixLen, prefixKey := key[2], binary.BigEndian.Uint64(key[3:])   // the inverse of storeKey
		if n, _ := t.find(prefixKey, prefixLen, onlyIfPresent); n == nil { // otherwise, the network has returned
			put(key, nil)
			putLegacy(append([]byte{auxKeyPrefix, legacyNetworkKeyTag}, key[2:]...), nil)
		}
	}
	t.evictedKeys = nil

	t.dirty.drain(func(slot int) {
		n := t.scoreAt(slot)
		n.flags |= flagInStateFile
		put(n.storeKey(), n.encode())
	})
}

func (n *networkScore) encode() []byte {
	le := binary.LittleEndian
	b := append(make([]byte, 0, storedNetworkSize), networkVersion, n.priorBlocks)
	b = le.AppendUint32(b, n.updatedAt)
	b = le.AppendUint32(b, n.evaluatedAt)
	b = le.AppendUint32(b, math.Float32bits(n.points))
	for _, word := range n.offenders {
		b = le.AppendUint64(b, word)
	}
	return b
}

// load restores a network. key is the part of its state file key that follows the tag.
func (t *networkTable) load(key, val []byte) error {
	if len(key) != networkKeySize || len(val) != storedNetworkSize || val[0] != networkVersion {
		return invalidRecordf("malformed network score")
	}

	in := binread.New(val[1:])
	n := networkScore{
		prefixKey:   binary.BigEndian.Uint64(key[1:]),
		prefixLen:   key[0],
		priorBlocks: in.Uint8(),
		flags:       flagInStateFile,
		updatedAt:   in.Uint32(),
		evaluatedAt: in.Uint32(),
		points:      in.Float32(),
	}

	hasValidLen := n.prefixLen == 48 || n.prefixLen == 56
	if netkey.Is4(n.prefixKey) {
		hasValidLen = n.prefixLen == 24
	}
	hasValidPoints := n.points >= 0 && n.points <= maxScore // false for NaN
	if n.prefixKey == 0 || !hasValidLen || !hasValidPoints {
		return invalidRecordf("invalid network score")
	}
	if p := n.prefix(); p != p.Masked() {
		return invalidRecordf("invalid network prefix")
	}

	for i := range n.offenders {
		n.offenders[i] = in.Uint64()
	}

	stored, slot := t.find(n.prefixKey, n.prefixLen, createIfMissing)
	*stored = n
	t.dirty.remove(slot)
	return nil
}
