package block

import (
	"slices"
	"time"
)

// changeLog records changes to the entries in effect, but only while there are watchers.
type changeLog struct {
	decider    *decider
	lastPolled uint32 // time of the last Watch call; 0 if there are no watchers
	sessionID  uint64 // changes whenever recording restarts, which invalidates old cursors
	lastSeq    uint64 // sequence number of the newest change

	recent       []Change
	pending      []pendingChange
	exceptions   map[prefixKey]bool // prefixes that pass although a wider block covers them
	changeSignal chan struct{}
}

// pendingChange marks a prefix whose state may have changed.
type pendingChange struct {
	key         prefixKey
	wasInEffect bool // whether the prefix had a block, allow or exception before
	unblocked   bool // whether an operator unblocked the prefix
}

// startRecording starts recording changes if necessary, and resets the idle timeout. Watch calls it on every poll.
func (cl *changeLog) startRecording(now time.Time) {
	if cl.lastPolled == 0 {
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
	if cl.lastPolled == 0 || gracePeriodEnded || rec.kind == Disallow {
		return
	}
	cl.pending = append(cl.pending, pendingChange{key: rec.key(), wasInEffect: !inEffect, unblocked: rec.kind == Clear})
}

// flushPending records a Change for each prefix that is marked as possibly changed. It also checks whether the prefixes
// in keys have become, or ceased to be, exceptions inside a wider block.
func (cl *changeLog) flushPending(keys []prefixKey, at uint32) {
	if cl.lastPolled == 0 {
		return
	}
	if at > cl.lastPolled+watchIdleTimeout {
		cl.stopRecording()
		return
	}

	for _, k := range keys {
		wasException := cl.exceptions[k]
		if cl.isException(k, at) == wasException {
			continue
		}

		if wasException {
			delete(cl.exceptions, k)
		} else {
			cl.exceptions[k] = true
		}
		cl.pending = append(cl.pending, pendingChange{key: k, wasInEffect: wasException})
	}

	// Combine the marks of each prefix into its last one, and record one change for it.
	slices.SortStableFunc(cl.pending, func(a, b pendingChange) int { return comparePrefixKeys(a.key, b.key) })
	before := cl.lastSeq
	for i, mark := range cl.pending {
		if i+1 < len(cl.pending) && cl.pending[i+1].key == mark.key {
			next := &cl.pending[i+1]
			next.wasInEffect = next.wasInEffect || mark.wasInEffect
			next.unblocked = next.unblocked || mark.unblocked
			continue
		}

		change := cl.currentState(mark.key, at)
		if change.What != WatchClear || mark.wasInEffect || mark.unblocked {
			cl.add(change, at)
		}
	}

	cl.pending = cl.pending[:0]
	if cl.lastSeq != before {
		cl.wakeWatchers()
	}
}

// wakeWatchers wakes all watchers that are waiting for a change.
func (cl *changeLog) wakeWatchers() {
	close(cl.changeSignal)
	cl.changeSignal = make(chan struct{})
}

// add assigns the next sequence number to c and appends it to the log.
func (cl *changeLog) add(c Change, at uint32) {
	cl.lastSeq++
	if len(cl.recent) == 2*minRetainedChanges {
		cl.recent = append(cl.recent[:0], cl.recent[minRetainedChanges:]...)
	}

	c.At = fromUnix32(at)
	c.Place = watchCursor{sessionID: cl.sessionID, seq: cl.lastSeq}.String()
	cl.recent = append(cl.recent, c)
}

// recordFeedChange appends a WatchFeed change and wakes the watchers.
func (cl *changeLog) recordFeedChange(info FeedInfo, at uint32) {
	if cl.lastPolled != 0 {
		cl.add(Change{What: WatchFeed, Feed: &info}, at)
		cl.wakeWatchers()
	}
}

// currentState returns a Change that describes the current state of k.
func (cl *changeLog) currentState(k prefixKey, at uint32) Change {
	records := cl.decider.records
	o := cl.decider.decide(k, at)

	var block, allow, unblock uint32
	for id, rec := range records.withPrefix(k) {
		if !rec.countedInEffect {
			continue
		}

		switch {
		case rec.kind == Allow:
			allow = id
		case rec.kind == Clear:
			if unblock == 0 || rec.stamp > records.at(unblock).stamp {
				unblock = id
			}
		case rec.kind == Block && !rec.isExpiredWithoutTrials(at):
			// Prefer the block that decides, and otherwise the strongest.
			isStronger := block == 0 || rec.outranks(records.at(block))
			foundDeciding := block != 0 && block == o.recordID
			if id == o.recordID || (isStronger && !foundDeciding) {
				block = id
			}
		}
	}

	// A state that no entry of this prefix represents is reported with an entry made up for it.
	implied := func(kind Kind) Entry {
		return Entry{Origin: records.origins.self().name, Prefix: k.prefix(), Kind: kind, Since: fromUnix32(at)}
	}

	switch {
	case block != 0:
		e := records.entry(block)
		e.Until = e.UntilWithoutTrials()
		if o.recordID == block {
			e.Scope = o.scope // a DNS-based allowlist entry may keep some ports open
		}
		return Change{What: WatchBlock, Entry: e, Rule: o.rule}
	case allow != 0:
		return Change{What: WatchAllow, Entry: records.entry(allow), Rule: o.rule}
	case cl.isException(k, at):
		return Change{What: WatchAllow, Entry: implied(Allow), Rule: o.rule}
	case unblock != 0:
		return Change{What: WatchClear, Entry: records.entry(unblock), Rule: o.rule}
	default:
		return Change{What: WatchClear, Entry: implied(Clear), Rule: o.rule}
	}
}

// isException reports whether k is an exception inside a wider block, so that its packets pass on at least some of the
// blocked ports.
func (cl *changeLog) isException(k prefixKey, at uint32) bool {
	d := cl.decider
	if !d.hasExactPrefix(k) {
		return false
	}

	// Find the ports that a watcher would close, given only the entries for wider prefixes.
	closed := ScopeNone
	for _, id := range d.records.allCoveringRecords(k) { // widest first
		rec := d.records.at(id)
		isReported := rec.kind == Block || rec.kind == Allow
		if !isReported || !rec.countedInEffect {
			continue
		}

		switch {
		case rec.key() == k:
			return false
		case rec.kind == Allow:
			closed = ScopeNone
		default:
			closed |= rec.scope
		}
	}
	return closed != ScopeNone && closed&^d.decide(k, at).scope != 0
}

// appendSnapshot appends the next batch of the snapshot of all entries in effect, starting at pos.
func (cl *changeLog) appendSnapshot(list []Change, pos watchCursor, limit int, now time.Time) ([]Change, watchCursor) {
	records := cl.decider.records
	at := ceilUnix32(now)
	add := func(k prefixKey) {
		change := cl.currentState(k, at)
		if change.What == WatchClear {
			return
		}
		if change.What == WatchAllow && cl.isException(k, at) {
			cl.exceptions[k] = true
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
		if rec := records.at(id); rec.kind != 0 && records.firstRecord(rec.key()) == id {
			add(rec.key())
		}
	}

	// The never-block rules follow the last batch, because they may be exceptions.
	for _, k := range cl.decider.neverBlock.keys {
		if records.firstRecord(k) == 0 {
			add(k)
		}
	}

	pos.nextRecord = 0
	return append(list, Change{What: WatchNow, At: now, Place: pos.String()}), pos
}
