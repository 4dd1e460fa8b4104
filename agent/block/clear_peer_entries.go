package block

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// This file implements OriginClear entries, which void everything that one node (an origin) has created up to a cutoff
// time. They undo the work of a peer that was compromised or misconfigured. For example, if mx1 creates such an entry
// for the target mx2 at 12:00, all nodes ignore the entries that mx2 created until 12:00, and obey its later ones.
//
// An OriginClear entry is replicated like any other, with a sequence number in its author's replication log. It has no
// prefix, so it is stored in a list of its own instead of with the other records.

// ClearOrigin voids, throughout the cluster, every block, unblock and allow that the node named target has created so
// far. Entries that the node creates later are not affected.
func (t *Table) ClearOrigin(target string, now time.Time) (Entry, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.initTrustLocked(now)

	e := Entry{
		Origin: t.origins.self().name,
		Kind:   OriginClear,
		Target: target,
		Since:  now,
		Stamp:  t.store.clock.next(now),
		Epoch:  t.origins.currentLog().epoch,
		Seq:    t.origins.nextSeq(t.origins.ownLog),
	}

	// If the target node has entries with timestamps in the future, extend e.Until so that they are voided too.
	if id, ok := t.origins.ids[target]; ok {
		newest := t.origins.origins[id].futureStamp
		for _, rec := range t.records.fromOrigin(id) {
			newest = max(newest, rec.stamp)
		}
		if newest > e.Stamp {
			e.Until = newest.Time().Add(time.Second)
		}
	}

	if err := e.validate(); err != nil {
		return Entry{}, err
	}
	e.Until = originClearExpiry(&e)

	const isFutureDated = false // this node's own entries apply at once
	id, err := t.store.originClears.merge(&e, selfID, isFutureDated)
	if err != nil {
		return Entry{}, err
	}
	t.store.queueForPersist(id)
	t.applyOriginClearsLocked(now)
	return e, nil
}

// originClearExpiry returns the time up to which e voids its target node's entries: e.Until, but at most MaxHold after
// the timestamp of e.
func originClearExpiry(e *Entry) time.Time {
	if limit := e.Stamp.Time().Add(MaxHold); e.Until.After(limit) {
		return limit
	}
	return fromUnix32(ceilUnix32(e.Until))
}

// OriginClears returns all entries that void the earlier entries of a node, whether or not they are in effect.
func (t *Table) OriginClears() []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.store.originClears.entries()
}

// originClear is a stored OriginClear entry, together with the IDs of the nodes and the log that it refers to.
type originClear struct {
	Entry
	authorID    uint16 // the node that created the entry
	targetID    uint16 // the node whose entries are void
	log         uint16 // the replication log that contains the entry
	futureDated bool   // whether the timestamp is ahead of the local clock
}

// voidUpTo returns the cutoff: the timestamp of the newest entry of the target that c voids.
func (c *originClear) voidUpTo() Stamp { return max(c.Stamp, StampAt(c.Until)) }

// originClearSet stores the entries that void another node's earlier entries. It keeps at most one for each pair of
// creating node and target node.
type originClearSet struct {
	origins *originRegistry
	list    []originClear
}

const (
	keptOriginClears = 4096 // beyond this number, old ones are removed
	maxOriginClears  = 2 * keptOriginClears
)

// originClearBit distinguishes the two kinds of IDs in a replication log. If it is set, the remaining bits are an index
// into originClearSet.list. Otherwise they are a record ID.
const originClearBit = 1 << 31

func isOriginClearID(id uint32) bool { return id >= originClearBit }

// merge adds the OriginClear entry e, which the node with the ID author created. It returns the ID under which e
// appears in its replication log, or noRecord if e is not newer than the stored entry.
func (set *originClearSet) merge(e *Entry, author uint16, isFutureDated bool) (uint32, error) {
	target, err := set.origins.add(e.Target)
	if err != nil {
		return noRecord, err
	}
	log, err := set.origins.addLog(author, e.Epoch)
	if err != nil {
		return noRecord, err
	}
	set.origins.observeSeq(log, e.Seq)

	incoming := originClear{
		Entry: Entry{ // only the fields that this kind uses, in whole seconds like those of other entries
			Origin: e.Origin,
			Kind:   OriginClear,
			Target: e.Target,
			Since:  fromUnix32(floorUnix32(e.Since)),
			Until:  fromUnix32(ceilUnix32(originClearExpiry(e))),
			Stamp:  e.Stamp,
			Epoch:  e.Epoch,
			Seq:    e.Seq,
		},
		authorID:    author,
		targetID:    target,
		log:         log,
		futureDated: isFutureDated,
	}

	// Append the entry, or replace an older one with the same author and target.
	i := set.index(author, target)
	if i < 0 {
		if len(set.list) >= maxOriginClears {
			return noRecord, fmt.Errorf("%w: %d origin_clear entries", ErrFull, len(set.list))
		}
		i = len(set.list)
		set.list = append(set.list, incoming)
	} else {
		old := set.list[i]
		order := cmp.Or(
			cmp.Compare(incoming.Stamp, old.Stamp),
			cmp.Compare(incoming.Epoch, old.Epoch),
			cmp.Compare(incoming.Seq, old.Seq),
			incoming.Until.Compare(old.Until),
		)
		if order <= 0 { // the stored entry is at least as new
			return noRecord, nil
		}
		set.removeFromLog(i)
		set.list[i] = incoming
	}

	set.addToLog(i)
	return originClearBit | uint32(i), nil
}

// index returns the position of the entry with the given author and target, or -1.
func (set *originClearSet) index(author, target uint16) int {
	for i := range set.list {
		if set.list[i].authorID == author && set.list[i].targetID == target {
			return i
		}
	}
	return -1
}

// prune removes the oldest entries beyond keptOriginClears, if they have reached manualRetention and void nothing.
func (set *originClearSet) prune(now time.Time) {
	for len(set.list) > keptOriginClears {
		hasEntries := map[uint16]bool{}
		for _, log := range set.origins.logs {
			hasEntries[log.origin] = hasEntries[log.origin] || log.entryCount > 0
		}

		oldest := -1
		limit := StampAt(now.Add(-manualRetention * time.Second))
		for i := range set.list {
			if c := &set.list[i]; c.Stamp < limit && !hasEntries[c.targetID] {
				oldest = i
				limit = c.Stamp
			}
		}
		if oldest < 0 {
			return
		}
		set.remove(oldest)
	}
}

// remove deletes the entry at index i. The last entry takes its place.
func (set *originClearSet) remove(i int) {
	last := len(set.list) - 1
	set.removeFromLog(i)
	if i != last {
		set.removeFromLog(last)
		set.list[i] = set.list[last]
		set.addToLog(i)
	}
	set.list = set.list[:last]
}

// addToLog adds the entry at index i to its replication log.
func (set *originClearSet) addToLog(i int) {
	log := set.origins.logs[set.list[i].log]
	log.entryCount++
	log.seqs.put(set.list[i].Seq, originClearBit|uint32(i))
}

// removeFromLog removes the entry at index i from its replication log.
func (set *originClearSet) removeFromLog(i int) {
	log := set.origins.logs[set.list[i].log]
	log.entryCount--
	log.seqs.remove(set.list[i].Seq, originClearBit|uint32(i))
}

// renumber moves the entry at index i to another log and sequence number.
func (set *originClearSet) renumber(i int, log uint16, seq uint64) {
	set.removeFromLog(i)
	stored := &set.list[i]
	stored.log = log
	stored.Epoch = set.origins.logs[log].epoch
	stored.Seq = seq
	set.addToLog(i)
}

func (set *originClearSet) entries() (list []Entry) {
	for _, stored := range set.list {
		list = append(list, stored.Entry)
	}
	return list
}

// activateDue puts into effect the future-dated OriginClear entries whose time has come. It returns, for each node ID,
// the timestamp up to which that node's entries are now void, and the time at which the next entry is due.
func (set *originClearSet) activateDue(now time.Time) (cutoffs map[uint16]Stamp, nextDue wakeTime) {
	// A later OriginClear entry may void an earlier one, so they are evaluated newest first.
	newestFirst := make([]*originClear, len(set.list))
	for i := range set.list {
		newestFirst[i] = &set.list[i]
	}
	slices.SortFunc(newestFirst, func(a, b *originClear) int {
		return cmp.Or(cmp.Compare(b.Stamp, a.Stamp), cmp.Compare(b.Origin, a.Origin), cmp.Compare(b.Target, a.Target))
	})

	cutoffs = make(map[uint16]Stamp, len(newestFirst))
	for _, entry := range newestFirst {
		isVoid := entry.Stamp <= cutoffs[entry.authorID]
		if isVoid || set.origins.origins[entry.authorID].suspended {
			continue
		}
		if due := activationTime(entry.Stamp); entry.futureDated && due > ceilUnix32(now) {
			nextDue.schedule(due)
			continue
		}

		entry.futureDated = false
		cutoffs[entry.targetID] = max(cutoffs[entry.targetID], entry.voidUpTo())
	}
	return cutoffs, nextDue
}
