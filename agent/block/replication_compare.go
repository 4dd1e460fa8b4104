package block

import (
	"hash/fnv"
	"time"
)

// A Comparison selects the entries that every node must have at a point in time. It leaves out those in which two nodes
// may differ although both work correctly: entries that may be in flight, and entries that a node may have removed.
type Comparison struct {
	At time.Time
	// Pruning must be set if MayPruneManual is true on either node. It also leaves out expired manual entries. It leaves
	// out old manual blocks too, because the unblock that cancelled one may be gone.
	Pruning bool
}

const (
	// A Comparison includes an entry if it is at least comparedAfter old, and does not expire within comparedUntil.
	comparedAfter = 3 * time.Second
	comparedUntil = 2 * time.Minute

	compareBatchSize = 1 << 14 // records that are read per acquisition of the table lock
)

// MayPruneManual reports whether the table has so many manual entries that it may remove expired ones, or soon will.
func (t *Table) MayPruneManual() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.store.manualCount > t.maxRetainedManual/2
}

// EachCompared calls visit for each replicated entry that c selects. The hash identifies the entry and is the same on
// all nodes, so its definition is part of the cluster protocol. visit runs with the table locked and must not use it.
// The function entry is valid only during that call.
func (t *Table) EachCompared(c Comparison, visit func(hash uint64, entry func() Entry)) {
	newest := StampAt(c.At.Add(-comparedAfter))
	horizon := ceilUnix32(c.At.Add(comparedUntil))
	var id uint32
	entry := func() Entry { return t.store.entryForPeers(id) }
	for from, done := uint32(1), false; !done; from += compareBatchSize {
		t.mu.Lock()
		names := t.origins.nameHashes()
		for id = from; id < from+compareBatchSize && id <= t.records.maxID; id++ {
			n := t.records.at(id)
			isShared := n.kind != 0 && n.seq != 0 && !isStandaloneEpoch(t.origins.logs[n.log].epoch)
			if isShared && n.stamp <= newest && n.isCompared(horizon, c.Pruning) && !t.records.hasNewerUnblock(n, horizon) {
				role := uint64(n.bits)<<32 | uint64(n.kind)<<24 | uint64(n.cause)<<16 | uint64(n.dnsblID())
				visit(hashWords(names[t.origins.originID(n)], n.hi, n.lo, role, uint64(n.stamp), t.origins.logs[n.log].epoch, n.seq), entry)
			}
		}
		done = id > t.records.maxID
		if done {
			for i, o := range t.store.originClears.list {
				id = originClearBit | uint32(i)
				if o.stamp <= newest {
					visit(hashWords(names[t.store.originClears.authorOf(&o)], names[o.target], uint64(o.stamp), t.origins.logs[o.log].epoch, o.seq), entry)
				}
			}
		}
		t.mu.Unlock()
	}
}

// isCompared reports whether every node keeps n until the time horizon.
func (n *record) isCompared(horizon uint32, pruning bool) bool {
	switch {
	case n.isAutomatic():
		return !n.isExpiredWithoutTrials(horizon)
	case n.isLift():
		return !n.isObsoleteLift(horizon)
	case !pruning:
		return true
	case n.kind == Clear:
		return n.until+unblockRetention > horizon
	case n.kind == Block && ceilUnix32(n.stamp.Time())+unblockRetention <= horizon:
		return false
	}
	return !n.isExpired(horizon)
}

// hasNewerUnblock reports whether n is an unblock record, and its node has made a newer one for the same prefix that is
// kept until the time horizon. Release 0.5.0 keeps only the newest, even if it is a lift, so only that is compared.
func (r *recordSet) hasNewerUnblock(n *record, horizon uint32) bool {
	if n.kind != Clear {
		return false
	}

	for i := r.firstRecord(n.key()); i != 0; i = r.at(i).next {
		other := r.at(i)
		isNewer := other.kind == Clear && other.stamp > n.stamp && r.origins.originID(other) == r.origins.originID(n)
		if isNewer && other.flags&flagFutureDated == n.flags&flagFutureDated && !other.isObsoleteLift(horizon) {
			return true
		}
	}
	return false
}

// nameHashes returns a hash of each node's name, by ID.
func (o *originRegistry) nameHashes() []uint64 {
	hashes := make([]uint64, len(o.origins))
	for id, origin := range o.origins {
		h := fnv.New64a()
		_, _ = h.Write([]byte(origin.name))
		hashes[id] = h.Sum64()
	}
	return hashes
}

// hashWords mixes the words with the finalizer of SplitMix64.
func hashWords(words ...uint64) (h uint64) {
	for _, w := range words {
		h ^= w
		h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
		h = (h ^ h>>27) * 0x94d049bb133111eb
		h ^= h >> 31
	}
	return h
}
