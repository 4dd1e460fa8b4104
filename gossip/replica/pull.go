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
			return malformedError(kind)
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
			return malformedError(kindBundle)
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

var errFeedEntry = errors.New("feed entries are not replicated")

// top returns the highest sequence number that has been announced or received.
func (l *originLog) top() uint64 { return max(l.highestSeq, l.known.highest()) }

// lacking returns the sequence numbers in s that are neither known nor skipped.
func (l *originLog) lacking(s rangeSet) rangeSet { return s.minus(l.known).minus(l.skipped) }

// markKnown records that all sequence numbers in the inclusive range from..to are known.
func (l *originLog) markKnown(from, to uint64) {
	l.known = l.known.add(from, to).firstRanges(maxRanges)
	l.highestSeq = l.top()
}

// markSkipped records that this node cannot use an entry, so that it does not request the entry again.
func (l *originLog) markSkipped(seq uint64) {
	l.skipped = l.skipped.add(seq, seq)
	if len(l.skipped) > maxRanges {
		l.skipped = l.skipped[1:]
	}
}

func (n *Node) sendHello(to string, now time.Time) {
	list := n.digestEntries(n.v3Members.contains(to))
	b := binary.AppendUvarint(appendHeader(nil, kindHello), unixMillis(now))
	b = binary.BigEndian.AppendUint64(b, hashDigest(list))
	n.queueMessage(to, b)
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
	list := r.readDigest()
	if r.failed {
		return malformedError(kindDigest)
	}

	n.clock.recordPeerClock(from, at, now)

	// Pull the entries that only the peer has.
	theirs := make(map[logKey]rangeSet, len(list))
	for _, entry := range list {
		theirs[logKey{entry.origin, entry.epoch}] = entry.known
		l := n.admitLog(entry.origin, entry.epoch, now)
		if l == nil {
			continue
		}
		n.observeSeq(l, entry.known.highest(), now)
		if n.isOwnLog(l) {
			continue
		}
		if len(l.lacking(entry.known)) > 0 {
			l.peerOffer = peerOffer{peer: from, available: entry.known, receivedAt: now}
			n.tryPull(l, now)
		}
	}
	if flags&digestWantsReply == 0 {
		return nil
	}

	// Reply if this node has entries that the peer lacks.
	mine := n.digestEntries(n.msgFromV3)
	for _, entry := range mine {
		theirKnown, ok := theirs[logKey{entry.origin, entry.epoch}]
		if !ok && flags&digestPartial != 0 {
			continue
		}
		if len(entry.known.minus(theirKnown)) > 0 {
			n.queueMessage(from, n.encodeDigest(mine, 0, now))
			break
		}
	}
	return nil
}

// tryPull requests the entries that are missing from l. It prefers the peer that sent the previous replies, then a peer
// that advertised the entries, and finally the node that created them.
func (n *Node) tryPull(l *originLog, now time.Time) {
	if n.isOwnLog(l) || l.pull.id != 0 || n.activePulls >= maxConcurrentPulls {
		return
	}
	if now.Before(l.nextPullAt) && l.nextPullAt.Sub(now) < time.Hour {
		return
	}

	to, missing := n.choosePullSource(l, now)
	if len(missing) == 0 {
		return
	}
	if to != l.replySeries.peer {
		l.replySeries.restart(to)
	}

	timeout := max(l.minPullTimeout, initialPullTimeout)
	if rtt := n.rtts[to]; rtt != nil {
		timeout = max(timeout, rtt.timeout())
	}
	n.lastPullID++
	l.pull = pullRequest{
		id:        n.lastPullID,
		peer:      to,
		requested: slices.Clone(missing.firstRanges(maxRangesPerPull)),
		sentAt:    now,
		deadline:  now.Add(timeout),
	}

	n.activePulls++
	n.stats.Pulls++
	n.queueMessage(to, encodePull(l.pull.id, l.origin, l.epoch, l.pull.requested))
}

// choosePullSource returns a peer and the entries of l to request from it, if there are any. It forgets the peers that
// have nothing more to offer.
func (n *Node) choosePullSource(l *originLog, now time.Time) (peer string, missing rangeSet) {
	// Entries that were announced within the last pullDelay are probably in flight.
	settledSeq := l.highestSeqHistory[len(l.highestSeqHistory)-1]
	series, offer := &l.replySeries, &l.peerOffer

	hasReplied := series.peer != "" && len(series.received) > 0
	if hasReplied && now.Sub(series.lastReplyAt).Abs() > replySeriesTimeout {
		// The peer no longer has the entries, so try other peers.
		series.restart("")
		offer.peer = ""
	}
	if finished := n.tryFinishReplySeries(l); !finished {
		return series.peer, l.lacking(series.required[l.epoch]).minus(series.received).upTo(settledSeq)
	}

	if offer.peer != "" {
		offered := l.lacking(offer.available)
		if len(offered) == 0 {
			offer.peer = ""
			offer.available = nil
		}
		if settled := offered.upTo(settledSeq); len(settled) > 0 {
			return offer.peer, settled
		}
	}

	if settledSeq > 0 && l.origin != n.opts.Node && n.isOriginRunning(l) {
		return l.origin, l.lacking(rangeSet{{1, settledSeq}})
	}
	return "", nil
}

// isOriginRunning reports whether l belongs to the current run of a live member that can be asked for its entries.
func (n *Node) isOriginRunning(l *originLog) bool {
	return n.recipients(l).contains(l.origin) && l.baseEpoch() == n.newestEpoch[l.origin]
}

func encodePull(id uint64, origin string, epoch uint64, requested rangeSet) []byte {
	b := binary.AppendUvarint(appendHeader(nil, kindPull), id)
	b = appendString(b, origin)
	b = binary.BigEndian.AppendUint64(b, epoch)
	b = binary.AppendUvarint(b, maxChunkSize)
	return appendRanges(b, requested)
}

// tryFinishReplySeries checks whether this node has caught up with the peer from which it is pulling, for all entries
// of the node that l tracks. If so, it marks the sequence numbers that the peer's replies covered as known. It returns
// false while the catch-up is incomplete.
func (n *Node) tryFinishReplySeries(l *originLog) bool {
	series := &l.replySeries
	if series.peer == "" {
		return true
	}
	if l.pull.id != 0 || len(series.received) == 0 {
		return false
	}

	for epoch, required := range series.required {
		other := n.logs[logKey{l.origin, epoch}]
		if other == nil {
			return false
		}
		missing := other.lacking(required)
		if other.replySeries.peer == series.peer {
			missing = missing.minus(other.replySeries.received)
		}
		if len(missing) > 0 {
			return false
		}
	}

	for _, span := range series.received {
		l.markKnown(span.from, span.to)
	}
	series.restart("")
	return true
}

// isOverdue reports whether the pull request has timed out. The deadline is compared with handledUntil, the arrival
// time up to which messages have been processed, because the reply may still be in the inbox. A shorter timeout applies
// if the peer is no longer a member.
func (p *pullRequest) isOverdue(now, handledUntil time.Time, live bool) bool {
	deadline := p.deadline
	if !live {
		deadline = p.sentAt.Add(initialPullTimeout)
	}
	// A deadline more than a minute ahead means that the clock was set back.
	return handledUntil.After(deadline) || p.deadline.Sub(now) > time.Minute
}

func (n *Node) endPull(l *originLog) {
	l.pull = pullRequest{}
	n.activePulls--
}

// matchReply finds and completes the pull request that a reply belongs to. A reply to a request that has timed out is
// accepted too, unless another peer has been queried since. Progress is tracked for one peer at a time, so replies from
// two peers must not be mixed.
func (n *Node) matchReply(l *originLog, id uint64, from string) (requested rangeSet, ok bool) {
	current, late := l.pull, l.timedOutPull
	askedAnotherPeer := current.id != 0 && current.peer != from

	var request pullRequest
	switch {
	case id == 0:
		return nil, false
	case current.id == id && current.peer == from:
		request = current
	case late.id == id && late.peer == from && !askedAnotherPeer:
		request = late
		if l.replySeries.peer != from {
			l.replySeries.restart(from)
		}
	default:
		return nil, false
	}

	rtt := n.rtts[from]
	if rtt == nil {
		rtt = &rttEstimator{}
		n.rtts[from] = rtt
	}
	rtt.addSample(n.msgArrivedAt.Sub(request.sentAt))

	if l.pull.id != 0 {
		n.endPull(l)
	}
	l.timedOutPull = pullRequest{}
	l.minPullTimeout = 0
	return request.requested, true
}

// hasReplyBudget reports whether fewer than maxReplyBytesPerSecond bytes of replies have been sent in this second.
func (n *Node) hasReplyBudget(now time.Time) bool {
	if second := now.Unix(); second != n.replyWindowUnix {
		n.replyWindowUnix = second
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

	// While this node's clock is wrong, it withholds its new entries. It does not serve its older entries either,
	// because the withheld entries may have replaced some of them.
	l := n.logs[logKey{origin, epoch}]
	if origin == n.opts.Node && n.clock.isMuted(now) {
		l = nil
	}
	var available rangeSet
	if l != nil {
		if n.isOwnLog(l) {
			n.flushOwnLogs(now)
		}
		available = requested.intersect(l.known)
	}

	const headerSpace = 1024
	size := int(min(limit, maxChunkSize)) - headerSpace
	w := recordWriter{omitSummaries: !n.msgFromV3}
	complete := n.writeRanges(&w, logKey{origin, epoch}, available, func(e *block.Entry) bool { return w.add(e, size) })

	// List the known numbers after reading the entries, so that they include any entry that replaced one meanwhile.
	var related []*originLog
	if l != nil {
		related = n.relatedLogs(l)
	}

	b := appendHeader(make([]byte, 0, len(w.buf)+headerSpace), kindReply)
	b = binary.AppendUvarint(b, id)
	b = appendString(b, origin)
	b = binary.BigEndian.AppendUint64(b, epoch)
	b = binary.AppendUvarint(b, unixMillis(now))
	b = n.appendKnownByEpoch(b, related)
	b = appendRanges(b, complete)
	b = append(b, w.buf...)

	n.replyBytes += len(b)
	n.queueMessage(from, b)
	return nil
}

// writeRanges starts a run in w, and calls write for the entries of a log with the wanted sequence numbers until it
// returns false. It returns the ranges that were covered completely.
func (n *Node) writeRanges(w *recordWriter, key logKey, wanted rangeSet, write func(*block.Entry) bool) rangeSet {
	var complete rangeSet
	for _, span := range wanted.firstRanges(maxRanges) {
		last := span.to
		n.table.Log(key.origin, key.epoch, span.from, span.to, func(e *block.Entry) bool {
			if w.buf == nil {
				w.start(e.Seq-1, e.Stamp)
			}
			written := write(e)
			if !written {
				last = e.Seq - 1
			}
			return written
		})

		complete = complete.add(span.from, last)
		if last < span.to {
			break
		}
	}

	if w.buf == nil {
		w.start(0, 0)
	}
	return complete
}

// relatedLogs returns l and the other logs of its origin whose entries may have replaced those of l.
func (n *Node) relatedLogs(l *originLog) []*originLog {
	return slices.DeleteFunc(n.logs.sorted(), func(other *originLog) bool {
		if other.origin != l.origin || other.isDNSBL() != l.isDNSBL() {
			return true
		}
		return other != l && n.table.LogLen(other.origin, other.epoch) == 0
	})
}

// appendKnownByEpoch encodes the sequence numbers that this node has in each of the logs.
func (n *Node) appendKnownByEpoch(b []byte, logs []*originLog) []byte {
	b = binary.AppendUvarint(b, uint64(len(logs)))
	for _, l := range logs {
		known := l.known
		// Also list the sequence numbers of local entries that have not been sent yet. One of them may have replaced a
		// requested entry, which is then absent from the reply.
		if n.isOwnLog(l) {
			if seq := n.lastAssignedSeq(l); seq > 0 {
				known = rangeSet{{1, seq}}
			}
		}
		b = binary.BigEndian.AppendUint64(b, l.epoch)
		b = appendRanges(b, known)
	}
	return b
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

	awaited := id == l.pull.id || id == l.timedOutPull.id
	if !awaited && len(l.lacking(complete).minus(l.replySeries.received)) == 0 {
		n.stats.Late++ // all entries in the reply are already known
		return nil
	}
	records := r.readRecords(origin, epoch, l.known)
	if r.failed {
		return malformedError(kindReply)
	}

	n.clock.recordPeerClock(from, at, now)
	isEmpty := len(records.entries) == 0 && records.knownCount == 0
	l.recordMissingSummaries(records.entries)
	requested, matched := n.matchReply(l, id, from)
	n.applyRecords(l, records, now) // even if the reply matches no request
	if !matched {
		n.stats.Late++
		return nil
	}

	// Entries that the block table rejected must not be marked as received.
	complete = complete.intersect(requested).minus(l.skipped)
	for _, span := range complete {
		l.replySeries.received = l.replySeries.received.add(span.from, span.to)
	}
	n.observeKnownByEpoch(l, from, known, requested.highest(), now)
	l.replySeries.required = known
	l.replySeries.lastReplyAt = now
	n.tryFinishReplySeries(l)

	// Back off if the peer had nothing to send, and otherwise continue at once.
	if len(complete) == 0 && isEmpty {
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

// observeKnownByEpoch records what a peer has of each epoch of l's origin. It removes from known what this node will
// not request: its own current epochs, and implausibly high sequence numbers.
func (n *Node) observeKnownByEpoch(
	l *originLog, peer string, known map[uint64]rangeSet, highestRequested uint64, now time.Time,
) {
	for epoch, seqs := range known {
		other := n.admitLog(l.origin, epoch, now)
		if other == nil {
			// The epoch was rejected. It stays in the required set, so the replies are not yet marked as complete.
			continue
		}
		if n.isOwnLog(other) {
			delete(known, epoch)
			continue
		}

		seqs = seqs.upTo(max(other.top(), highestRequested) + maxSeqJump)
		known[epoch] = seqs
		n.observeSeq(other, seqs.highest(), now)

		if other != l && other.peerOffer.peer == "" && len(other.lacking(seqs)) > 0 {
			other.peerOffer = peerOffer{peer: peer, available: seqs, receivedAt: now}
		}
	}
}
