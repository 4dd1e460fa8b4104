package block

import (
	"cmp"
	"slices"
	"time"
)

// changeLog records changes to the entries in effect for Table.Watch, but only while there are watchers.
//
// One operation on the table can touch several records of a prefix, as when a block replaces an older one. Changes are
// therefore recorded in two steps. trackRecord only marks the prefix. When the operation is complete, flushPending
// records one Change with the state that the prefix has then.
//
// An exception is a prefix that passes although a wider block covers it. It may have no entry of its own, as with a
// never-block rule, so exceptions are tracked separately.
type changeLog struct {
	decider    *decider
	lastPolled uint32 // time of the last Watch call; 0 if there are no watchers
	sessionID  uint64 // changes whenever recording restarts, which invalidates old cursors
	lastSeq    uint64 // sequence number of the newest change

	recent       []Change           // the latest changes, ending with number lastSeq
	pending      []pendingChange    // prefixes that are marked for the next flushPending call
	exceptions   map[prefixKey]bool // prefixes that pass although a wider block covers them
	changeSignal chan struct{}      // closed and replaced when a change is recorded
}

// pendingChange marks a prefix whose state may have changed.
type pendingChange struct {
	key         prefixKey
	wasInEffect bool // whether the prefix had a block, allow or exception before
	unblocked   bool // whether an operator unblocked the prefix
}

func (cl *changeLog) isRecording() bool { return cl.lastPolled != 0 }

// startRecording starts recording changes if necessary, and resets the idle timeout. Watch calls it on every poll.
func (cl *changeLog) startRecording(now time.Time) {
	if !cl.isRecording() {
		*cl = changeLog{
			decider:      cl.decider,
			sessionID:    uint64(now.UnixNano()),
			exceptions:   map[prefixKey]bool{},
			changeSignal: make(chan struct{}),
		}
	}
	cl.lastPolled = ceilUnix32(now)
}

// stopRecording discards the recorded changes, which invalidates all cursors, and wakes the watchers.
func (cl *changeLog) stopRecording() {
	close(cl.changeSignal)
	*cl = changeLog{decider: cl.decider}
}

// canResumeAt reports whether the log still has all changes that follow the given position.
func (cl *changeLog) canResumeAt(pos watchCursor) bool {
	return pos.sessionID == cl.sessionID && pos.seq <= cl.lastSeq && cl.lastSeq-pos.seq <= uint64(len(cl.recent))
}

// trackRecord queues a pending change for the prefix of rec. It must be called when rec takes effect, and just before
// rec stops being in effect.
func (cl *changeLog) trackRecord(rec *record, inEffect bool) {
	gracePeriodEnded := rec.kind == Clear && !inEffect
	if !cl.isRecording() || gracePeriodEnded || rec.kind == Disallow {
		return
	}
	cl.pending = append(cl.pending, pendingChange{key: rec.key(), wasInEffect: !inEffect, unblocked: rec.kind == Clear})
}

// flushPending records a Change for each prefix that is marked as possibly changed. It also checks whether the prefixes
// in keys have become, or ceased to be, exceptions inside a wider block.
func (cl *changeLog) flushPending(keys []prefixKey, nowUnix uint32) {
	if !cl.isRecording() {
		return
	}
	if nowUnix > cl.lastPolled+watchIdleTimeout {
		cl.stopRecording()
		return
	}

	cl.trackExceptions(keys, nowUnix)

	// Combine the marks of each prefix into its last one, and record one change for it.
	slices.SortStableFunc(cl.pending, func(a, b pendingChange) int { return comparePrefixKeys(a.key, b.key) })
	seqBefore := cl.lastSeq
	for i, mark := range cl.pending {
		if i+1 < len(cl.pending) && cl.pending[i+1].key == mark.key {
			next := &cl.pending[i+1]
			next.wasInEffect = next.wasInEffect || mark.wasInEffect
			next.unblocked = next.unblocked || mark.unblocked
			continue
		}

		// A prefix that passes is reported only if it had an effect before, or if it was just unblocked.
		change := cl.currentState(mark.key, nowUnix)
		if change.What != WatchClear || mark.wasInEffect || mark.unblocked {
			cl.add(change, nowUnix)
		}
	}

	cl.pending = cl.pending[:0]
	if cl.lastSeq != seqBefore {
		cl.wakeWatchers()
	}
}

// trackExceptions updates cl.exceptions for the prefixes in keys. It queues a pending change for each one that has
// become, or ceased to be, an exception.
func (cl *changeLog) trackExceptions(keys []prefixKey, nowUnix uint32) {
	for _, k := range keys {
		wasException := cl.exceptions[k]
		if cl.isException(k, nowUnix) == wasException {
			continue
		}

		if wasException {
			delete(cl.exceptions, k)
		} else {
			cl.exceptions[k] = true
		}
		cl.pending = append(cl.pending, pendingChange{key: k, wasInEffect: wasException})
	}
}

// wakeWatchers wakes all watchers that are waiting for a change.
func (cl *changeLog) wakeWatchers() {
	close(cl.changeSignal)
	cl.changeSignal = make(chan struct{})
}

// add assigns the next sequence number to c and appends it to the log. If the log is full, it drops the older half.
func (cl *changeLog) add(c Change, nowUnix uint32) {
	cl.lastSeq++
	if len(cl.recent) == 2*minRetainedChanges {
		cl.recent = append(cl.recent[:0], cl.recent[minRetainedChanges:]...)
	}

	c.At = fromUnix32(nowUnix)
	c.Place = watchCursor{sessionID: cl.sessionID, seq: cl.lastSeq}.String() // where a watcher resumes after c
	cl.recent = append(cl.recent, c)
}

// recordFeedChange appends a WatchFeed change and wakes the watchers.
func (cl *changeLog) recordFeedChange(info FeedInfo, nowUnix uint32) {
	if cl.isRecording() {
		cl.add(Change{What: WatchFeed, Feed: &info}, nowUnix)
		cl.wakeWatchers()
	}
}

// currentState returns a Change that describes the current state of k.
func (cl *changeLog) currentState(k prefixKey, nowUnix uint32) Change {
	records := cl.decider.records
	decision := cl.decider.decide(k, nowUnix)

	// Find the record of each kind that represents the prefix.
	var decidingBlockID, strongestBlockID, allowID, unblockID uint32
	for id, rec := range records.withPrefix(k) {
		if !rec.countedInEffect {
			continue
		}

		switch {
		case rec.kind == Allow:
			allowID = id
		case rec.kind == Clear:
			if unblockID == noRecord || rec.stamp > records.at(unblockID).stamp {
				unblockID = id
			}
		case rec.kind == Block && !rec.isExpiredWithoutTrials(nowUnix):
			if id == decision.recordID {
				decidingBlockID = id
			} else if strongestBlockID == noRecord || rec.outranks(records.at(strongestBlockID)) {
				strongestBlockID = id
			}
		}
	}
	blockID := cmp.Or(decidingBlockID, strongestBlockID)

	change := func(what ChangeKind, e Entry) Change { return Change{What: what, Entry: e, Rule: decision.rule} }
	// A state that no entry of this prefix represents is reported with an entry made up for it.
	implied := func(kind Kind) Entry {
		return Entry{Origin: records.origins.self().name, Prefix: k.prefix(), Kind: kind, Since: fromUnix32(nowUnix)}
	}

	switch {
	case blockID != noRecord:
		e := records.entry(blockID)
		e.Until = e.UntilWithoutTrials()
		if blockID == decidingBlockID {
			e.Scope = decision.scope // a DNS-based allowlist entry may keep some ports open
		}
		return change(WatchBlock, e)
	case allowID != noRecord:
		return change(WatchAllow, records.entry(allowID))
	case cl.isException(k, nowUnix):
		return change(WatchAllow, implied(Allow))
	case unblockID != noRecord:
		return change(WatchClear, records.entry(unblockID))
	default:
		return change(WatchClear, implied(Clear))
	}
}

// isException reports whether k is an exception inside a wider block, so that its packets pass on at least some of the
// blocked ports.
func (cl *changeLog) isException(k prefixKey, nowUnix uint32) bool {
	d := cl.decider
	if !d.hasExactPrefix(k) {
		return false
	}

	// Find the ports that a watcher would close, given only the entries for wider prefixes.
	closed := ScopeNone
	var lastBlocked prefixKey
	for _, id := range d.records.allCoveringRecords(k) { // widest first
		rec := d.records.at(id)
		isReported := rec.kind == Block || rec.kind == Allow
		if !isReported || !rec.countedInEffect {
			continue
		}

		switch {
		case rec.key() == k:
			return false // the watcher is told about this entry instead
		case rec.kind == Allow && rec.key() == lastBlocked:
			closed = ScopeMX // the allow applies only to the other ports
		case rec.kind == Allow:
			closed = ScopeNone
		default:
			closed |= rec.scope
			lastBlocked = rec.key()
		}
	}
	if closed == ScopeNone {
		return false
	}

	keptOpen := closed &^ d.decide(k, nowUnix).scope
	return keptOpen != ScopeNone
}

// appendSnapshot appends the next batch of the snapshot of all entries in effect, starting at pos, and returns the
// position after it. The last batch ends with a WatchNow change.
func (cl *changeLog) appendSnapshot(list []Change, pos watchCursor, limit int, now time.Time) ([]Change, watchCursor) {
	records := cl.decider.records
	nowUnix := ceilUnix32(now)
	report := func(k prefixKey) {
		change := cl.currentState(k, nowUnix)
		if change.What == WatchClear {
			return
		}
		if change.What == WatchAllow && cl.isException(k, nowUnix) {
			cl.exceptions[k] = true // so that flushPending reports when the exception ends
		}

		change.At = now
		change.Place = pos.String()
		list = append(list, change)
	}

	end := pos.nextRecord + snapshotBatchSize
	for pos.nextRecord <= records.maxID {
		if pos.nextRecord >= end || len(list) >= limit {
			return list, pos
		}

		id := pos.nextRecord
		pos.nextRecord++
		// A prefix may have several records. Report it only for the first one.
		if rec := records.at(id); rec.inUse() && records.firstRecord(rec.key()) == id {
			report(rec.key())
		}
	}

	// The never-block rules follow the last batch, because they may be exceptions.
	for _, k := range cl.decider.neverBlock.keys {
		if records.firstRecord(k) == noRecord {
			report(k)
		}
	}

	pos.nextRecord = noRecord
	return append(list, Change{What: WatchNow, At: now, Place: pos.String()}), pos
}
