package replica

import (
	"encoding/binary"
	"slices"
	"time"
)

// This file requests missing entries from peers, and handles their replies.

// pullRequest is a request for missing entries.
type pullRequest struct {
	id        uint64 // request ID, or 0 if there is no request
	peer      string
	requested rangeSet
	sentAt    time.Time
	deadline  time.Time
}

// peerOffer describes the last peer that advertised entries which this node lacks.
type peerOffer struct {
	peer       string
	available  rangeSet
	receivedAt time.Time
}

// replySeries tracks one peer's consecutive replies to requests for missing entries. The sequence numbers that they
// cover are marked as known only after this node has all entries that the peer has from the same creating node.
type replySeries struct {
	peer     string
	received rangeSet
	// required holds, by epoch, the sequence numbers that the peer knows and that this node must receive to complete
	// the series. All epochs matter, because an entry may replace one from another epoch.
	required    map[uint64]rangeSet
	lastReplyAt time.Time // arrival time of the peer's last reply
}

// restart discards the progress and begins a series with another peer, or with none.
func (s *replySeries) restart(peer string) {
	s.peer = peer
	s.received = nil
	s.required = nil
}

// tryPull requests the entries that are missing from l. It prefers the peer that sent the previous replies, then a peer
// that advertised the entries, and finally the node that created them.
func (n *Node) tryPull(l *originLog, now time.Time) {
	if n.isOwnLog(l) || l.pull.id != 0 || n.activePulls >= maxConcurrentPulls {
		return
	}
	if !hasReached(l.nextPullAt, time.Hour, now) {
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

// expirePull abandons the request for missing entries of l if its reply is overdue.
func (n *Node) expirePull(l *originLog, inboxDelay time.Duration, now time.Time) {
	p := &l.pull
	if p.id == 0 || !p.isOverdue(now, now.Add(-inboxDelay), n.members.contains(p.peer)) {
		return
	}

	n.stats.Timeouts++
	if l.timedOutPull.peer != p.peer || now.Sub(l.timedOutPull.sentAt).Abs() > maxRTT {
		l.timedOutPull = *p
	}
	n.endPull(l)

	l.minPullTimeout = min(max(2*l.minPullTimeout, 2*initialPullTimeout), maxPullBackoff)
	l.peerOffer.peer = ""
	l.replySeries.peer = ""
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

func (n *Node) onReply(from string, r *reader, now time.Time) error {
	id := r.readUvarint()
	origin := r.readName()
	epoch := r.readUint64()
	at := r.readTime()
	known := r.readKnownByEpoch()
	complete := r.readRanges()
	if r.failed {
		return errMalformed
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
		return errMalformed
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
