package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

var errFeedEntry = errors.New("feed entries are not replicated")

// Receive handles a message from a peer. A malformed message is counted and otherwise ignored.
func (n *Node) Receive(from string, msg []byte) {
	now := n.opts.Clock()
	arrivedAt := now.Add(-n.opts.Net.Behind())
	supportsV3 := n.versionWith(from) >= 3

	n.mu.Lock()
	defer n.unlockAndDispatch()
	n.msgArrivedAt = arrivedAt
	n.msgFromV3 = supportsV3
	n.stats.Received++
	n.stats.ReceivedBytes += uint64(len(msg))

	if from == n.opts.Node {
		return
	}
	n.receive(from, msg, now, true)
}

// receive handles one message. outer is false for a message that is part of a bundle.
func (n *Node) receive(from string, msg []byte, now time.Time, outer bool) {
	kind, r, err := parseHeader(msg, n.opts.Wire)
	if err == nil {
		err = n.dispatch(from, kind, r, now, outer)
	}

	switch {
	case errors.Is(err, errUnknownVersion):
		n.stats.UnknownVersion++
	case errors.Is(err, errUnknownKind):
		n.stats.UnknownKind++
	case errors.Is(err, errForgedOrigin):
		n.stats.Refused++
		text := fmt.Sprintf("node %.64q sent a message in the name of another node; the message was rejected", from)
		n.alarms.raise("forged "+from, text, now)
	case err != nil:
		n.stats.Malformed++
	}
}

func (n *Node) dispatch(from string, kind byte, r *reader, now time.Time, outer bool) error {
	switch kind {
	case kindRecords:
		return n.onRecords(from, r, now)
	case kindDigest:
		return n.onDigest(from, r, now)
	case kindPull:
		return n.onPull(from, r, now)
	case kindReply:
		return n.onReply(from, r, now)
	case kindEvidence:
		return n.onEvidence(from, r, now)
	case kindHello:
		return n.onHello(from, r, now)
	case kindKnownSenders:
		return n.onKnownSenders(from, r, now)
	case kindLoginFailures:
		return n.onLoginFailures(from, r, now)
	case kindSummaryRequest:
		return n.onSummaryRequest(from, r, now)
	case kindSummaryReply:
		return n.onSummaryReply(r, now)
	case kindChecksums:
		return n.onChecksums(from, r, now)
	case kindRepair:
		return n.onRepair(from, r, now)
	case kindBundle:
		if !outer {
			return errMalformed
		}
		return n.onBundle(from, r, now)
	}
	return errUnknownKind
}

func (n *Node) onBundle(from string, r *reader, now time.Time) error {
	for len(r.buf) > 0 {
		size := min(r.readUvarint(), MaxMessage)
		msg := r.readBytes(int(size))
		if r.failed {
			return errMalformed
		}
		n.receive(from, msg, now, false)
	}
	return nil
}

func (n *Node) onRecords(from string, r *reader, now time.Time) error {
	origin := r.readName()
	epoch := r.readUint64()
	at := r.readTime()
	top := r.readUvarint()

	var known rangeSet
	if l := n.logs[logKey{origin, epoch}]; l != nil {
		known = l.known
	}
	records := r.readRecords(origin, epoch, known)
	if r.failed || top >= 1<<63 {
		return errMalformed
	}

	// A node pushes only its own entries. Entries of other nodes are relayed only in replies to pull requests.
	if origin != from {
		return errForgedOrigin
	}

	n.clock.recordPeerClock(from, at, now)
	l := n.admitLog(origin, epoch, now)
	if l == nil {
		return nil
	}
	n.applyRecords(l, records, now)
	if n.isOwnLog(l) || top <= l.top()+maxSeqJump {
		n.observeSeq(l, top, now)
	}
	return nil
}

// applyRecords merges the decoded records of one message into the block table, and queues the changes for the
// Options.News callback. It returns the number of changes. The caller must not use run afterwards.
func (n *Node) applyRecords(l *originLog, run *recordRun, now time.Time) (changes int) {
	run.entries = n.filterAndMerge(l, run, now)
	changes = len(run.entries)
	if changes > 0 && n.opts.News != nil {
		n.pendingChanges = append(n.pendingChanges, run)
	} else {
		run.release()
	}
	return changes
}

// filterAndMerge drops the invalid or unusable records of a message, merges the rest into the block table, and returns
// the entries that changed the table.
func (n *Node) filterAndMerge(l *originLog, run *recordRun, now time.Time) (changed []block.Entry) {
	n.stats.UnknownRecords += uint64(len(run.unsupportedSeqs))
	for _, seq := range run.unsupportedSeqs {
		l.markSkipped(seq)
	}

	list := run.entries
	if len(l.skipped) > 0 {
		list = slices.DeleteFunc(list, func(e block.Entry) bool { return l.skipped.contains(e.Seq) })
	}
	if len(list) == 0 {
		return list
	}

	limit := l.top() + maxSeqJump
	if top := list[len(list)-1].Seq; n.isOwnLog(l) || top > limit {
		n.observeSeq(l, top, now)
		if n.isOwnLog(l) { // these entries come from another node with the same name as this one
			return list[:0]
		}
		list = slices.DeleteFunc(list, func(e block.Entry) bool { return e.Seq > limit })
	}
	n.breakers.checkBlocks(l.origin, list, now)

	list = slices.DeleteFunc(list, func(e block.Entry) bool {
		isFeed := e.Cause == block.Feed
		if isFeed {
			n.rejectEntry(l, e.Seq, errFeedEntry, now)
		}
		return isFeed
	})
	return n.mergeEntries(l, list, now)
}

// mergeEntries merges received entries into the block table and marks them as known in l. It returns the entries that
// changed the table, reusing the storage of list.
func (n *Node) mergeEntries(l *originLog, list []block.Entry, now time.Time) (changed []block.Entry) {
	unblocks := false
	latest := block.StampAt(now.Add(block.MaxAhead)) | 0xffff
	changed = list[:0] // filtering in place is safe: only already merged entries are overwritten
	n.table.MergeAll(list, now, func(i int, isNew bool, err error) {
		e := &list[i]
		if err != nil {
			n.rejectEntry(l, e.Seq, err, now)
			return
		}

		n.stats.Merged++
		l.markKnown(e.Seq, e.Seq)
		if e.Stamp > latest {
			n.stats.Early++
			text := fmt.Sprintf("entries from node %.64q have a timestamp in the future (%s) and take effect only then; "+
				"check the clocks of both nodes", l.origin, e.Stamp.Time().Format(time.RFC3339))
			n.alarms.raise("early "+l.origin, text, now)
		}

		if !isNew {
			return
		}
		unblocks = unblocks || e.CanUnblock()
		changed = changed[:len(changed)+1]
		if len(changed) <= i { // otherwise e is already in its place
			changed[len(changed)-1] = *e
		}
	})

	if unblocks {
		n.breakers.checkUnblocks(l.origin, now)
	}
	return changed
}

// rejectEntry raises an alarm for an entry that cannot be merged, and ensures that the entry is not requested again.
func (n *Node) rejectEntry(l *originLog, seq uint64, err error, now time.Time) {
	if errors.Is(err, block.ErrFull) {
		n.tableFullAt = now
		n.alarms.raise("full", "cannot store more entries from peers: "+err.Error(), now)
	} else {
		n.alarms.raise("refused "+l.origin, fmt.Sprintf("rejected an entry from node %.64q: %v", l.origin, err), now)
	}
	n.stats.Refused++
	l.markSkipped(seq)
}
