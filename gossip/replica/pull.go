package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Receive handles a message from a peer. A malformed message is counted and otherwise ignored.
func (n *Node) Receive(from string, msg []byte) {
	now := n.opts.Clock()
	arrivedAt := now.Add(-n.opts.Net.Behind())
	supportsV3 := n.supportsVersion(from, 3)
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
		n.alarms.raise("forged "+from, fmt.Sprintf("node %.64q sent a message in the name of another node; the message was rejected", from), now)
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
			return malformedError(kind)
		}
		for len(r.buf) > 0 {
			m := r.readBytes(int(min(r.readUvarint(), MaxMessage)))
			if r.failed {
				return malformedError(kind)
			}
			n.receive(from, m, now, false)
		}
		return nil
	}
	return errUnknownKind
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
		return malformedError(kindRecords)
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
	if n.isOwnLog(l) || top <= max(l.highestSeq, l.known.highest())+maxSeqJump {
		n.observeSeq(l, top, now)
	}
	return nil
}

// applyRecords merges the decoded records of one message into the block table, and queues the changes for the
// Options.News callback. It returns the number of changes. The caller must not use t afterwards.
func (n *Node) applyRecords(l *originLog, t *recordRun, now time.Time) (changes int) {
	t.entries = n.filterAndMerge(l, t, now)
	changes = len(t.entries)
	if changes > 0 && n.opts.News != nil {
		n.pendingChanges = append(n.pendingChanges, t)
	} else {
		t.release()
	}
	return changes
}

// filterAndMerge drops the invalid or unusable records of a message, merges the rest into the block table, and returns
// the entries that changed the table.
func (n *Node) filterAndMerge(l *originLog, t *recordRun, now time.Time) (changed []block.Entry) {
	n.stats.UnknownRecords += uint64(len(t.unsupportedSeqs))
	for _, seq := range t.unsupportedSeqs {
		l.markSkipped(seq)
	}
	list := t.entries
	if len(l.skipped) > 0 {
		list = slices.DeleteFunc(list, func(e block.Entry) bool { return l.skipped.contains(e.Seq) })
	}
	if len(list) == 0 {
		return list
	}
	base := max(l.highestSeq, l.known.highest())
	if top := list[len(list)-1].Seq; n.isOwnLog(l) || top > base+maxSeqJump {
		n.observeSeq(l, top, now)
		if n.isOwnLog(l) { // these entries come from another node with the same name as this one
			return list[:0]
		}
		list = slices.DeleteFunc(list, func(e block.Entry) bool { return e.Seq > base+maxSeqJump })
	}
	n.breakers.checkBlocks(l.origin, list, now)
	return n.mergeEntries(l, slices.DeleteFunc(list, func(e block.Entry) bool {
		if e.Cause == block.Feed {
			n.rejectEntry(l, e.Seq, errFeedEntry, now)
		}
		return e.Cause == block.Feed
	}), now)
}

// mergeEntries merges received entries into the block table and marks them as known in l. It returns the entries that
// changed the table, reusing the storage of list.
func (n *Node) mergeEntries(l *originLog, list []block.Entry, now time.Time) (changed []block.Entry) {
	unblocks := false
	early := block.StampAt(now.Add(block.MaxAhead)) | 0xffff
	changed = list[:0] // filtering in place is safe: only already merged entries are overwritten
	n.table.MergeAll(list, now, func(i int, isNew bool, err error) {
		e := &list[i]
		if err != nil {
			n.rejectEntry(l, e.Seq, err, now)
			return
		}
		n.stats.Merged++
		l.markKnown(e.Seq, e.Seq)
		if e.Stamp > early {
			n.stats.Early++
			n.alarms.raise("early "+l.origin, fmt.Sprintf("entries from node %.64q have a timestamp in the future (%s) and take effect only then; check the clocks of both nodes", l.origin, e.Stamp.Time().Format(time.RFC3339)), now)
		}
		if !isNew {
			return
		}
		unblocks = unblocks || e.CanUnblock()
		changed = changed[:len(changed)+1]
		if len(changed) <= i {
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

var errFeedEntry = errors.New("feed entries are not replicated")

// markKnown records that all sequence numbers in the inclusive range from..to are known.
func (l *originLog) markKnown(from, to uint64) {
	l.known = l.known.add(from, to)
	if len(l.known) > maxRanges {
		l.known = l.known[:maxRanges]
	}
	l.highestSeq = max(l.highestSeq, l.known.highest())
}

// markSkipped records that this node cannot use an entry, so that it does not request the entry again.
func (l *originLog) markSkipped(seq uint64) {
	l.skipped = l.skipped.add(seq, seq)
	if len(l.skipped) > maxRanges {
		l.skipped = l.skipped[1:]
	}
}

func (n *Node) sendHello(to string, now time.Time) {
	b := binary.AppendUvarint(appendHeader(nil, kindHello), unixMillis(now))
	n.queueMessage(to, binary.BigEndian.AppendUint64(b, hashDigest(n.digestEntries(n.v3Members.contains(to)))))
}

func (n *Node) onHello(from string, r *reader, now time.Time) error {
	at := r.readTime()
	hash := r.readUint64()
	if r.failed {
		return malformedError(kindHello)
	}
	n.knownSenders.addRecipient(from, now)
	n.clock.recordPeerClock(from, at, now)
	if list := n.digestEntries(n.msgFromV3); hashDigest(list) != hash {
		n.queueMessage(from, n.encodeDigest(list, digestWantsReply, now))
	}
	return nil
}

func (n *Node) onDigest(from string, r *reader, now time.Time) error {
	flags := r.readUint8()
	at := r.readTime()
	list := []digestEntry(nil)
	if !r.failed {
		list = r.readDigest()
	}
	if r.failed {
		return malformedError(kindDigest)
	}
	n.clock.recordPeerClock(from, at, now)
	theirs := make(map[logKey]rangeSet, len(list))
	for _, d := range list {
		theirs[logKey{d.origin, d.epoch}] = d.known
		l := n.admitLog(d.origin, d.epoch, now)
		if l == nil {
			continue
		}
		n.observeSeq(l, d.known.highest(), now)
		if n.isOwnLog(l) {
			continue
		}
		if missing := d.known.minus(l.known).minus(l.skipped); len(missing) > 0 {
			l.peerOffer.peer, l.peerOffer.available, l.peerOffer.receivedAt = from, d.known, now
			n.tryPull(l, now)
		}
	}
	if flags&digestWantsReply == 0 {
		return nil
	}
	mine := n.digestEntries(n.msgFromV3)
	for _, d := range mine {
		t, ok := theirs[logKey{d.origin, d.epoch}]
		if !ok && flags&digestPartial != 0 {
			continue
		}
		if len(d.known.minus(t)) > 0 {
			n.queueMessage(from, n.encodeDigest(mine, 0, now))
			break
		}
	}
	return nil
}

// tryPull requests the entries that are missing from l. It prefers the peer that sent the previous replies, then a peer
// that advertised the entries, and finally the node that created them.
func (n *Node) tryPull(l *originLog, now time.Time) {
	if n.isOwnLog(l) || l.pull.id != 0 || n.activePulls >= maxConcurrentPulls || now.Before(l.nextPullAt) && l.nextPullAt.Sub(now) < time.Hour {
		return
	}
	settledSeq := l.highestSeqHistory[len(l.highestSeqHistory)-1]
	var to string
	var missing rangeSet
	if s := &l.replySeries; s.peer != "" && len(s.received) > 0 && now.Sub(s.lastReplyAt).Abs() > replySeriesTimeout {
		s.peer, s.received, s.required = "", nil, nil // the peer no longer has the entries, so try other peers
		l.peerOffer.peer = ""
	}
	if s := &l.replySeries; s.peer != "" && !n.tryFinishReplySeries(l) {
		to, missing = s.peer, s.required[l.epoch].minus(l.known).minus(l.skipped).minus(s.received).upTo(settledSeq)
		if len(missing) == 0 {
			return // the remaining entries are probably in flight
		}
	}
	if o := &l.peerOffer; o.peer != "" && len(missing) == 0 {
		missing = o.available.minus(l.known).minus(l.skipped)
		if len(missing) == 0 {
			o.peer = ""
			o.available = nil
		}
		to, missing = o.peer, missing.upTo(settledSeq)
	}
	if len(missing) == 0 && settledSeq > 0 && n.recipients(l).contains(l.origin) && l.baseEpoch() == n.newestEpoch[l.origin] && l.origin != n.opts.Node {
		to, missing = l.origin, rangeSet{{1, settledSeq}}.minus(l.known).minus(l.skipped)
	}
	if len(missing) == 0 {
		return
	}
	if to != l.replySeries.peer {
		l.replySeries.peer, l.replySeries.received, l.replySeries.required = to, nil, nil
	}
	n.lastPullID++
	wait := max(l.minPullTimeout, initialPullTimeout)
	if t := n.rtts[to]; t != nil {
		wait = max(wait, t.timeout())
	}
	l.pull = pullRequest{n.lastPullID, to, slices.Clone(missing.firstRanges(maxRangesPerPull)), now, now.Add(wait)}
	p := &l.pull
	n.activePulls++
	n.stats.Pulls++
	b := binary.AppendUvarint(appendHeader(nil, kindPull), p.id)
	b = appendString(b, l.origin)
	b = binary.BigEndian.AppendUint64(b, l.epoch)
	b = binary.AppendUvarint(b, maxChunkSize)
	n.queueMessage(to, appendRanges(b, p.requested))
}

// tryFinishReplySeries checks whether this node has caught up with the peer from which it is pulling, for all entries
// of the node that l tracks. If so, it marks the sequence numbers that the peer's replies covered as known. It returns
// false while the catch-up is incomplete.
func (n *Node) tryFinishReplySeries(l *originLog) bool {
	s := &l.replySeries
	if s.peer == "" {
		return true
	}
	if l.pull.id != 0 || len(s.received) == 0 {
		return false
	}
	for epoch, need := range s.required {
		o := n.logs[logKey{l.origin, epoch}]
		if o == nil {
			return false
		}
		lack := need.minus(o.known).minus(o.skipped)
		if o.replySeries.peer == s.peer {
			lack = lack.minus(o.replySeries.received)
		}
		if len(lack) > 0 {
			return false
		}
	}
	for _, a := range s.received {
		l.markKnown(a.from, a.to)
	}
	s.peer = ""
	s.received = nil
	s.required = nil
	return true
}

// isOverdue reports whether the pull request has timed out. The deadline is compared with handledUntil, the arrival
// time up to which messages have been processed, because the reply may still be in the inbox. A shorter timeout applies
// if the peer is no longer a member.
func (p *pullRequest) isOverdue(now, handledUntil time.Time, live bool) bool {
	wait := p.deadline
	if !live {
		wait = p.sentAt.Add(initialPullTimeout)
	}
	// A deadline more than a minute ahead means that the clock was set back.
	return handledUntil.After(wait) || p.deadline.Sub(now) > time.Minute
}

func (n *Node) endPull(l *originLog) {
	l.pull = pullRequest{}
	n.activePulls--
}

// matchReply finds and completes the pull request that a reply belongs to. A reply to a request that has timed out is
// accepted too, unless another peer has been queried since. Progress is tracked for one peer at a time, so replies from
// two peers must not be mixed.
func (n *Node) matchReply(l *originLog, id uint64, from string) (requested rangeSet, ok bool) {
	var p pullRequest
	switch now := l.pull; {
	case id == 0:
		return nil, false
	case now.id == id && now.peer == from:
		p = now
	case l.timedOutPull.id == id && l.timedOutPull.peer == from && (now.id == 0 || now.peer == from):
		p = l.timedOutPull
		if l.replySeries.peer != from {
			l.replySeries.peer, l.replySeries.received, l.replySeries.required = from, nil, nil
		}
	default:
		return nil, false
	}
	t := n.rtts[from]
	if t == nil {
		t = &rttEstimator{}
		n.rtts[from] = t
	}
	t.addSample(n.msgArrivedAt.Sub(p.sentAt))
	if l.pull.id != 0 {
		n.endPull(l)
	}
	l.timedOutPull = pullRequest{}
	l.minPullTimeout = 0
	return p.requested, true
}

// hasReplyBudget reports whether fewer than maxReplyBytesPerSecond bytes of replies have been sent in this second.
func (n *Node) hasReplyBudget(now time.Time) bool {
	if s := now.Unix(); s != n.replyWindowUnix {
		n.replyWindowUnix = s
		n.replyBytes = 0
	}
	if n.replyBytes >= maxReplyBytesPerSecond {
		n.stats.Dropped++
		return false
	}
	return true
}

func (n *Node) onPull(from string, r *reader, now time.Time) error {
	id := r.readUvarint()
	origin := r.readName()
	epoch := r.readUint64()
	limit := r.readUvarint()
	requested := r.readRanges()
	if r.failed {
		return malformedError(kindPull)
	}
	if !n.hasReplyBudget(now) { // over the reply rate limit; the peer will repeat its request
		return nil
	}
	var known rangeSet
	l := n.logs[logKey{origin, epoch}]
	// While this node's clock is wrong, it withholds its new entries. It does not serve its older entries either,
	// because the withheld entries may have replaced some of them.
	if origin == n.opts.Node && n.clock.isMuted(now) {
		l = nil
	}
	if l != nil {
		if n.isOwnLog(l) {
			n.flushOwnLogs(now)
		}
		known = l.known
	}
	have := requested.intersect(known)
	size := int(min(limit, maxChunkSize)) - 1024 // reserve space for the reply header
	w := recordWriter{omitSummaries: !n.msgFromV3}
	var complete rangeSet
	for _, a := range have.firstRanges(maxRanges) {
		cut := uint64(0)
		n.table.Log(origin, epoch, a.from, a.to, func(e *block.Entry) bool {
			if w.buf == nil {
				w.start(e.Seq-1, e.Stamp)
			}
			if !w.add(e, size) {
				cut = e.Seq
				return false
			}
			return true
		})
		if cut > 0 {
			if cut > a.from {
				complete = append(complete, seqRange{a.from, cut - 1})
			}
			break
		}
		complete = append(complete, a)
	}
	if w.buf == nil {
		w.start(0, 0)
	}
	b := binary.AppendUvarint(appendHeader(make([]byte, 0, len(w.buf)+1024), kindReply), id)
	b = appendString(b, origin)
	b = binary.BigEndian.AppendUint64(b, epoch)
	b = binary.AppendUvarint(b, unixMillis(now))
	all := 0
	at := len(b)
	if l != nil {
		for _, o := range n.logs.sorted() {
			if o.origin != origin || o.isDNSBL() != l.isDNSBL() || o != l && n.table.LogLen(origin, o.epoch) == 0 {
				continue
			}
			known := o.known
			// Also list the sequence numbers of local entries that have not been sent yet. One of them may have
			// replaced a requested entry, which is then absent from the reply.
			if n.isOwnLog(o) {
				if seq := n.lastAssignedSeq(o); seq > 0 {
					known = rangeSet{{1, seq}}
				}
			}
			b = appendRanges(binary.BigEndian.AppendUint64(b, o.epoch), known)
			all++
		}
	}
	b = slices.Insert(b, at, binary.AppendUvarint(nil, uint64(all))...)
	b = append(appendRanges(b, complete), w.buf...)
	n.replyBytes += len(b)
	n.queueMessage(from, b)
	return nil
}

func (n *Node) onReply(from string, r *reader, now time.Time) error {
	id := r.readUvarint()
	origin := r.readName()
	epoch := r.readUint64()
	at := r.readTime()
	known := r.readKnownByEpoch()
	complete := r.readRanges()
	if r.failed {
		return malformedError(kindReply)
	}
	l := n.logs[logKey{origin, epoch}]
	if l == nil {
		return nil
	}
	// A request ID of 0 marks the reply to a request from Node.Confirmed. The reply lists which of this node's entries
	// the peer has.
	if id == 0 && n.isOwnLog(l) {
		n.receipts[from] = receipt{epoch, known[epoch]}
		return nil
	}
	waited := id == l.pull.id || id == l.timedOutPull.id
	if !waited && len(complete.minus(l.known).minus(l.skipped).minus(l.replySeries.received)) == 0 {
		n.stats.Late++ // all entries in the reply are already known
		return nil
	}
	records := r.readRecords(origin, epoch, l.known)
	if r.failed {
		return malformedError(kindReply)
	}
	n.clock.recordPeerClock(from, at, now)
	none := len(records.entries) == 0 && records.knownCount == 0
	l.recordMissingSummaries(records.entries)
	requested, ok := n.matchReply(l, id, from)
	if !ok {
		n.stats.Late++
		n.applyRecords(l, records, now) // merge the entries even though the reply matches no request
		return nil
	}
	n.applyRecords(l, records, now)
	// Entries that the block table rejected must not be marked as received.
	complete = complete.intersect(requested).minus(l.skipped)
	for _, a := range complete {
		l.replySeries.received = l.replySeries.received.add(a.from, a.to)
	}
	for epoch, k := range known {
		o := n.admitLog(origin, epoch, now)
		// The epoch was rejected. It stays in the required set, so the replies are not yet marked as complete.
		if o == nil {
			continue
		}
		if n.isOwnLog(o) {
			delete(known, epoch)
			continue
		}
		k = k.upTo(max(o.highestSeq, o.known.highest(), requested.highest()) + maxSeqJump)
		known[epoch] = k
		n.observeSeq(o, k.highest(), now)
		if o != l && o.peerOffer.peer == "" && len(k.minus(o.known).minus(o.skipped)) > 0 {
			o.peerOffer.peer, o.peerOffer.available, o.peerOffer.receivedAt = from, k, now
		}
	}
	l.replySeries.required, l.replySeries.lastReplyAt = known, now
	n.tryFinishReplySeries(l)
	if len(complete) == 0 && none {
		l.peerOffer.peer = ""
		l.replySeries.peer = ""
		l.backoff = min(max(2*l.backoff, time.Second), time.Minute)
		l.nextPullAt = now.Add(l.backoff)
		return nil
	}
	l.backoff = 0
	n.tryPull(l, now)
	return nil
}
