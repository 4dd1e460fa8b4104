package block

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// entryStore holds the entries of the block table and merges new ones into them. Nodes that have received the same
// entries store the same state, except for blocks that are not replicated.
type entryStore struct {
	records         *recordSet
	origins         *originRegistry
	counter         *entryCounts
	allowSync       *allowlistSync
	originClears    originClearSet
	clock           hybridClock
	maxLoadedStamp  Stamp // latest timestamp among the peer entries in the state file
	maxEntries      int   // maximum number of stored entries
	manualCount     int   // number of entries other than automatic blocks and lifts
	manualRuleCount int   // number of manual blocks and allows
	unsaved         journal
	nextSweep       wakeTime
	rejectingDNSBLs map[uint16]bool   // DNSBLs whose listed clients the local MTA rejects
	retainUntil     map[uint32]uint32 // by record ID, when to recheck an expired unblock record
}

// wakeTime is the next time at which an entry becomes active or expires, in Unix seconds. 0 means never.
type wakeTime uint32

// schedule sets the wake time to s, unless an earlier time is already set.
func (w *wakeTime) schedule(s uint32) {
	if s != 0 && (*w == 0 || s < uint32(*w)) {
		*w = wakeTime(s)
	}
}

// isDue reports whether the wake time has been reached.
func (w wakeTime) isDue(at uint32) bool { return w != 0 && at >= uint32(w) }

// MaxManual is the maximum number of manual blocks and allows in a cluster. Further ones are rejected.
const MaxManual = 100_000

// merge adds an entry created by this node or a peer. It returns the ID under which the entry appears in its
// replication log, or 0 if it is not newer than the stored entry. The parameter latest is the highest timestamp that
// takes effect at once; an entry with a higher one is deferred. If it is 0, originTrust.initOnce checks the timestamp
// later.
func (l *entryStore) merge(e *Entry, latest Stamp) (uint32, error) {
	if e.Local {
		return 0, fmt.Errorf("%w: a local entry cannot be replicated", errMalformedEntry)
	}
	if err := e.validate(); err != nil {
		return 0, err
	}
	by, err := l.origins.add(e.Origin)
	if err != nil {
		return 0, err
	}
	flags := l.observeStamp(e.Stamp, by, latest)
	if e.Kind == OriginClear {
		return l.originClears.merge(e, by, flags&flagFutureDated != 0)
	}
	n := newRecord(e)
	k := n.key()
	as := entryRole(e, by)
	old, found := l.records.find(k, as)
	if found && !l.supersedes(&n, e, old) {
		return 0, nil // drop an entry older than the stored one, even if future-dated
	}
	as.futureDated = flags&flagFutureDated != 0
	if as.futureDated {
		if waits, ok := l.records.find(k, as); ok {
			found = true
			if !l.supersedes(&n, e, waits) {
				return 0, nil
			}
		}
	}
	if n := l.records.usedCount; !found && (n >= l.maxEntries && e.Automatic() || n >= l.maxEntries+2*MaxManual) {
		return 0, fmt.Errorf("%w: %d entries", ErrFull, n)
	}
	if n.log, err = l.origins.addLog(by, e.Epoch); err != nil {
		return 0, err
	}
	l.origins.observeSeq(n.log, e.Seq)
	if by != 0 && n.isTooWide() {
		flags |= flagTooWide
	}
	n.flags |= flags | l.unusedDNSBLFlag(e.List)
	return l.put(&n, as, e), nil
}

// contains reports whether the store has an entry with the same key as e.
func (l *entryStore) contains(e *Entry) bool {
	id, ok := l.origins.ids[e.Origin]
	if !ok || e.Kind == OriginClear {
		return ok
	}
	k := newPrefixKey(e.Prefix)
	as := entryRole(e, id)
	_, ok = l.records.find(k, as)
	as.futureDated = true
	_, waits := l.records.find(k, as)
	return ok || waits
}

// hasInOtherEpoch reports whether the store has the same entry as e, with the number of another epoch.
func (l *entryStore) hasInOtherEpoch(e *Entry) bool {
	by, ok := l.origins.ids[e.Origin]
	if !ok {
		return false
	}
	isSame := func(stamp Stamp, log uint16) bool { return stamp == e.Stamp && l.origins.logs[log].epoch != e.Epoch }

	if e.Kind == OriginClear {
		return slices.ContainsFunc(l.originClears.list, func(c originClear) bool {
			return l.originClears.authorOf(&c) == by && isSame(c.stamp, c.log)
		})
	}
	i, ok := l.records.find(newPrefixKey(e.Prefix), entryRole(e, by))
	return ok && isSame(l.records.at(i).stamp, l.records.at(i).log)
}

// isTooWide reports whether n is an automatic block that covers more than one host. Such blocks from peers are not
// enforced: a node may block a network for itself, but not for the whole cluster.
func (n *record) isTooWide() bool {
	return n.isAutomatic() && n.bits != 128 && (n.bits < 64 || n.key().is4())
}

// supersedes reports whether the entry e replaces record i, which has the same key. en is e converted to a record. The
// comparison is a total order, so all nodes keep the same entry regardless of arrival order. Release 0.2.0 relays
// entries without their evidence summary, so a copy with a summary wins over one without.
func (l *entryStore) supersedes(en *record, e *Entry, i uint32) bool {
	n := l.records.at(i)
	a := l.records.evidenceOf(n)
	return cmp.Or(
		cmp.Compare(en.stamp, n.stamp), cmp.Compare(e.Epoch, l.origins.logs[n.log].epoch), cmp.Compare(en.seq, n.seq),
		cmp.Compare(en.until, n.until), cmp.Compare(en.cause, n.cause), cmp.Compare(en.scope, n.scope),
		cmp.Compare(en.hits, a.hits), cmp.Compare(en.since, n.since), cmp.Compare(e.Grounds, a.summary),
	) > 0
}

// maxValidStamp returns the highest timestamp that a peer's entry may have to take effect now, allowing for clock skew
// of up to MaxAhead.
func maxValidStamp(now time.Time) Stamp { return StampAt(now.Add(MaxAhead)) | 0xffff }

// observeStamp advances the hybrid clock to s. If s is too far in the future, it returns flagFutureDated instead, and
// the entry must be deferred.
func (l *entryStore) observeStamp(s Stamp, by uint16, latest Stamp) recordFlags {
	switch {
	case latest == 0 && by != 0:
		l.maxLoadedStamp = max(l.maxLoadedStamp, s)
	case latest != 0 && s > latest:
		return flagFutureDated
	default:
		l.clock.observe(s)
	}
	return 0
}

// activationTime returns when a future-dated entry with timestamp s takes effect, in Unix seconds, rounded up.
func activationTime(s Stamp) uint32 { return ceilUnix32(s.Time().Add(-MaxAhead)) }

// put stores the record e and adds it to its replication log. It replaces any record with the same prefix and
// recordRole. The parameter from is the Entry that e was made from, and supplies the reason and the evidence summary.
func (l *entryStore) put(e *record, as recordRole, from *Entry) uint32 {
	i, ok := l.records.find(e.key(), as)
	if ok {
		old := l.records.at(i)
		l.counter.setCounted(old, false)
		l.removeFromLog(i, old)
		l.records.releaseEvidence(old)
		delete(l.records.reasons, i)
		delete(l.retainUntil, i)
	} else {
		i = l.records.add(e.key(), e.kind)
	}
	l.allowSync.trackRecord(i, e.kind, true)
	n := l.records.at(i)
	e.next = n.next
	l.records.evidencePool.attach(e, from.Grounds)
	*n = *e
	l.addToLog(i, n)
	if from.Reason != "" {
		l.records.reasons[i] = from.Reason
	}
	l.nextSweep.schedule(n.until)
	if as.futureDated {
		l.nextSweep.schedule(activationTime(n.stamp))
	}
	return i
}

// removeRecord removes record i from the store, its log and the counts.
func (l *entryStore) removeRecord(i uint32) {
	n := l.records.at(i)
	l.allowSync.trackRecord(i, n.kind, false)
	l.counter.setCounted(n, false)
	l.removeFromLog(i, n)
	l.records.remove(i)
	delete(l.retainUntil, i)
}

// addToLog adds record i to its replication log and to the counters of the node that created it.
func (l *entryStore) addToLog(i uint32, n *record) {
	log := l.origins.logs[n.log]
	log.entryCount++
	if n.seq != 0 {
		log.seqs.put(n.seq, i)
	}
	l.countManual(n, 1)
	l.origins.originOf(n).entryCounts.add(n.key(), 1)
	if q := l.origins.budgetFor(n); q != nil {
		q.add(n, l.origins.lastBudgetCheck)
	}
}

// removeFromLog removes record i from its replication log and from the counters of the node that created it.
func (l *entryStore) removeFromLog(i uint32, n *record) {
	log := l.origins.logs[n.log]
	log.entryCount--
	if n.seq != 0 {
		log.seqs.remove(n.seq, i)
	}
	l.countManual(n, -1)
	l.origins.originOf(n).entryCounts.add(n.key(), -1)
	if q := l.origins.budgetFor(n); q != nil {
		q.remove()
	}
}

func (l *entryStore) countManual(n *record, by int) {
	if n.isAutomatic() || n.isLift() {
		return
	}
	l.manualCount += by
	// Only blocks and allows count towards the limit on manual entries (MaxManual), so that many unblocks do not use it
	// up.
	if n.kind == Block || n.kind == Allow {
		l.manualRuleCount += by
	}
}

// logEntry returns the entry for an ID from a replication log. The ID refers to either a record or an OriginClear
// entry.
func (l *entryStore) logEntry(i uint32) Entry {
	if i >= originClearBit {
		return l.originClears.entry(int(i - originClearBit))
	}
	return l.records.entry(i)
}

// queueForPersist queues an entry to be returned by the next Drain call and written to the state file. i is the ID
// under which the entry appears in its replication log.
func (l *entryStore) queueForPersist(i uint32) {
	if l.unsaved.overflowed || l.unsaved.len >= 2*l.records.usedCount+maxJournalExcess {
		l.unsaved = journal{overflowed: true}
		return
	}
	if i >= originClearBit || l.records.reasons[i] != "" {
		e := l.logEntry(i)
		l.unsaved.addFullEntry(&e)
		return
	}
	n := l.records.at(i)
	log := l.origins.logs[n.log]
	l.unsaved.add(n, logKey{log.origin, log.epoch}, l.records.evidenceOf(n))
}
