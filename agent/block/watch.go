package block

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

// A Change reports the new state of one prefix. A client that keeps the last Change for each prefix, and discards its
// state whenever it receives a WatchAll change, knows all active blocks and all exceptions inside them. An allow
// overrides the blocks that enclose it.
type Change struct {
	What  ChangeKind // kind of change
	Place string     // cursor to pass to Watch to resume after this Change
	// Entry identifies the prefix that changed. For a block or allow, it is the entry now in effect. For a prefix that
	// is no longer blocked, it is the unblock record, if there is one. A block has the expiry of Entry.UntilWithoutTrials.
	Entry Entry
	Rule  Rule      // kind of rule that now decides whether the prefix is blocked
	At    time.Time // time of the change; for a snapshot, the time it was reported
	Feed  *FeedInfo // feed that changed; set only for WatchFeed
}

// ChangeKind is the kind of a Change.
type ChangeKind = What

// What is the former name of [ChangeKind]. It remains the defined type, so that released signatures are unchanged.
//
// Deprecated: Use ChangeKind.
type What string

// These are the kinds of a Change.
const (
	WatchAll   ChangeKind = "all"   // the client must discard its state; a snapshot of all active blocks follows
	WatchNow   ChangeKind = "now"   // the client has caught up, and should apply the changes received so far
	WatchBlock ChangeKind = "block" // the prefix is blocked, or the expiry of its block changed
	WatchAllow ChangeKind = "allow" // the prefix was allowed manually, or is an exception inside a wider block
	WatchClear ChangeKind = "clear" // the prefix is no longer blocked or allowed, or an operator unblocked it
	WatchFeed  ChangeKind = "feed"  // a feed was loaded, replaced or removed; only its FeedInfo is reported
)

const (
	minRetainedChanges = 1 << 15 // number of recent changes that are always kept for watchers
	snapshotBatchSize  = 1 << 12 // prefixes that Watch examines per lock acquisition (one or two milliseconds)
	watchIdleTimeout   = 60 * 60 // seconds without a Watch call after which recording stops
)

// Watch returns up to about limit changes that follow the given cursor, in chronological order, and the cursor at which
// to continue. If there are no changes and the returned channel is not nil, it is closed when the next change occurs.
// If the given cursor is not from this table, or the changes that follow it have been discarded, the list starts with
// WatchAll and a full snapshot follows.
func (t *Table) Watch(after string, limit int, now time.Time) (list []Change, cursor string, more <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.initOnce(now)
	at := ceilUnix32(now)
	t.counter.recountIfStale(at)
	if t.watchPaused != nil {
		if after != pausedCursor {
			list = []Change{{What: WatchAll, At: now, Place: pausedCursor}, {What: WatchNow, At: now, Place: pausedCursor}}
		}
		return list, pausedCursor, t.watchPaused
	}
	w := &t.changes
	w.startRecording(now)
	w.flushPending(nil, at)
	p, ok := parseWatchCursor(after)
	if !ok || p.sessionID != w.sessionID || p.seq > w.lastSeq || w.lastSeq-p.seq > uint64(len(w.recent)) {
		p = watchCursor{w.sessionID, w.lastSeq, 1}
		list = append(list, Change{What: WatchAll, At: now, Place: p.String()})
		for _, f := range t.decider.feeds {
			info := f.Info()
			list = append(list, Change{What: WatchFeed, Feed: &info, At: now, Place: p.String()})
		}
	}
	if p.nextRecord != 0 {
		list, p = w.appendSnapshot(list, p, limit, now)
		return list, p.String(), nil
	}
	unread := w.recent[len(w.recent)-int(w.lastSeq-p.seq):]
	list = slices.Clone(unread[:min(len(unread), limit)])
	p.seq += uint64(len(list))
	if len(list) > 0 && p.seq == w.lastSeq {
		list = append(list, Change{What: WatchNow, At: now, Place: p.String()})
	}
	return list, p.String(), w.changeSignal
}

// pausedCursor is the cursor that Watch returns while it is paused.
const pausedCursor = "paused"

// PauseWatch makes Watch report that nothing is blocked, which is required while packet dropping is disabled. After
// PauseWatch(false), Watch reports all blocks again.
func (t *Table) PauseWatch(pause bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case pause == (t.watchPaused != nil):
	case pause:
		t.watchPaused = make(chan struct{})
		if t.changes.lastPolled != 0 {
			t.changes.stopRecording()
		}
	default:
		close(t.watchPaused)
		t.watchPaused = nil
	}
}

// changeLog records changes to the entries in effect, but only while there are watchers.
type changeLog struct {
	decider      *decider
	lastPolled   uint32 // time of the last Watch call; 0 if there are no watchers
	sessionID    uint64 // changes whenever recording restarts, which invalidates old cursors
	lastSeq      uint64 // sequence number of the newest change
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

// trackRecord queues a pending change for the prefix of n. It must be called when n takes effect, and just before n
// stops being in effect.
func (cl *changeLog) trackRecord(n *record, inEffect bool) {
	if cl.lastPolled == 0 || n.kind == Clear && !inEffect || n.kind == Disallow {
		return
	}
	cl.pending = append(cl.pending, pendingChange{key: n.key(), wasInEffect: !inEffect, unblocked: n.kind == Clear})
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
		if was, is := cl.exceptions[k], cl.isException(k, at); is && !was {
			cl.exceptions[k] = true
			cl.pending = append(cl.pending, pendingChange{key: k})
		} else if was && !is {
			delete(cl.exceptions, k)
			cl.pending = append(cl.pending, pendingChange{key: k, wasInEffect: true})
		}
	}
	if len(cl.pending) == 0 {
		return
	}
	slices.SortStableFunc(cl.pending, func(a, b pendingChange) int { return comparePrefixKeys(a.key, b.key) })
	before := cl.lastSeq
	for i, t := range cl.pending {
		if i+1 < len(cl.pending) && cl.pending[i+1].key == t.key {
			next := &cl.pending[i+1]
			next.wasInEffect = next.wasInEffect || t.wasInEffect
			next.unblocked = next.unblocked || t.unblocked
			continue
		}
		if c := cl.currentState(t.key, at); c.What != WatchClear || t.wasInEffect || t.unblocked {
			cl.add(c, at)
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
	c.At, c.Place = fromUnix32(at), watchCursor{cl.sessionID, cl.lastSeq, 0}.String()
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
	d := cl.decider
	o := d.decide(k, at)
	block := uint32(0)
	allow := uint32(0)
	clear := uint32(0)
	for i := d.records.firstRecord(k); i != 0; i = d.records.at(i).next {
		switch n := d.records.at(i); {
		case n.kind == Allow && n.countedInEffect:
			allow = i
		case n.kind == Clear && n.countedInEffect && (clear == 0 || n.stamp > d.records.at(clear).stamp):
			clear = i
		case n.kind == Block && n.isExpiredWithoutTrials(at):
		case n.kind == Block && n.countedInEffect && (block == 0 || o.recordID == i || o.recordID != block && n.outranks(d.records.at(block))):
			block = i
		}
	}
	switch c := (Change{Rule: o.rule}); {
	case block != 0:
		c.What, c.Entry = WatchBlock, d.records.entry(block)
		c.Entry.Until = c.Entry.UntilWithoutTrials()
		if o.recordID == block {
			c.Entry.Scope = o.scope // a DNS-based allowlist entry may keep some ports open
		}
		return c
	case allow != 0:
		c.What, c.Entry = WatchAllow, d.records.entry(allow)
		return c
	case cl.isException(k, at):
		c.What, c.Entry = WatchAllow, Entry{
			Origin: d.records.origins.self().name,
			Prefix: k.prefix(),
			Kind:   Allow,
			Since:  fromUnix32(at),
		}
		return c
	case clear != 0:
		c.What, c.Entry = WatchClear, d.records.entry(clear)
		return c
	default:
		c.What, c.Entry = WatchClear, Entry{
			Origin: d.records.origins.self().name,
			Prefix: k.prefix(),
			Kind:   Clear,
			Since:  fromUnix32(at),
		}
		return c
	}
}

// isException reports whether k is an exception inside a wider block, so that its packets pass on at least some of the
// blocked ports.
func (cl *changeLog) isException(k prefixKey, at uint32) bool {
	d := cl.decider
	if !d.hasExactPrefix(k) {
		return false
	}

	closed := ScopeNone
	for _, id := range d.records.allCoveringRecords(k) { // widest first
		switch rec := d.records.at(id); {
		case !rec.countedInEffect:
		case rec.kind != Block && rec.kind != Allow:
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

// appendSnapshot appends the next batch of the snapshot of all entries in effect, starting at cursor p.
func (cl *changeLog) appendSnapshot(list []Change, p watchCursor, limit int, now time.Time) ([]Change, watchCursor) {
	r := cl.decider.records
	at := ceilUnix32(now)
	add := func(k prefixKey) {
		c := cl.currentState(k, at)
		if c.What == WatchClear {
			return
		}
		if c.What == WatchAllow && cl.isException(k, at) {
			cl.exceptions[k] = true
		}
		c.At, c.Place = now, p.String()
		list = append(list, c)
	}
	for end := p.nextRecord + snapshotBatchSize; p.nextRecord < end && p.nextRecord <= r.maxID && len(list) < limit; {
		i := p.nextRecord
		p.nextRecord++
		if n := r.at(i); n.kind != 0 && r.firstRecord(n.key()) == i {
			add(n.key())
		}
	}
	if p.nextRecord <= r.maxID {
		return list, p
	}
	for _, k := range cl.decider.neverBlock.keys {
		if r.firstRecord(k) == 0 {
			add(k)
		}
	}
	p.nextRecord = 0
	return append(list, Change{What: WatchNow, At: now, Place: p.String()}), p
}

// watchCursor is a position in the change log, directly after one change.
type watchCursor struct {
	sessionID  uint64
	seq        uint64 // sequence number of the last change delivered
	nextRecord uint32 // if nonzero, the record ID at which an unfinished snapshot continues
}

func (p watchCursor) String() string {
	s := strconv.FormatUint(p.sessionID, 36) + "." + strconv.FormatUint(p.seq, 36)
	if p.nextRecord != 0 {
		s += "." + strconv.FormatUint(uint64(p.nextRecord), 36)
	}
	return s
}

func parseWatchCursor(s string) (p watchCursor, ok bool) {
	parts := strings.Split(s, ".")
	var numbers [3]uint64
	for i, part := range parts {
		n, err := strconv.ParseUint(part, 36, 64)
		if err != nil || i == len(numbers) {
			return p, false
		}
		numbers[i] = n
	}
	return watchCursor{numbers[0], numbers[1], uint32(numbers[2])}, len(parts) > 1 && numbers[2] <= 1<<32-1
}
