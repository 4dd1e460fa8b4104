package replica

import (
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file fetches missing evidence summaries. A block normally carries such a summary (block.Grounds), which records
// why the source was blocked. Nodes before protocol version 3 drop it, so a block that is pulled from one of them
// arrives without.
//
// For each log, which is the numbered entries of one run of one node, a node remembers the numbers of such blocks. It
// asks its version 3 peers for them, one after the other. A peer replies for the numbers that it has with full
// information, and those are then no longer missing. That includes a block that never had a summary.

const (
	summaryRequestInterval = time.Second // time between requests for missing evidence summaries
	summaryRetryInterval   = time.Minute // pause after no member could supply the missing summaries
	// maxSummaryReplyBytes limits the size of a reply that supplies missing evidence summaries of blocks.
	maxSummaryReplyBytes = 64 << 10
	// maxSummaryScan limits the entries that are scanned to answer one request for evidence summaries, because the
	// block table is locked during the scan.
	maxSummaryScan = 10_000
)

// recordMissingSummaries remembers which of the entries arrived without an evidence summary.
func (l *originLog) recordMissingSummaries(list []block.Entry) {
	for i := range list {
		e := &list[i]
		if !e.Automatic() || e.Grounds != "" || e.IsForListing() {
			continue
		}
		l.missingSummaries = l.missingSummaries.add(e.Seq, e.Seq).coalesce()
		l.summaryAttempts = 0
		l.nextSummaryRequest = time.Time{}
	}
}

// requestSummaries sends at most one request: for the first log with missing summaries, to the next member in turn.
func (n *Node) requestSummaries(now time.Time) {
	if len(n.v3Members) == 0 || isWithin(n.lastSummaryRequest, summaryRequestInterval, now) {
		return
	}

	for _, l := range n.sortedLogs {
		paused := !hasReached(l.nextSummaryRequest, summaryRetryInterval, now)
		if len(l.missingSummaries) == 0 || paused {
			continue
		}
		if n.table.LogLen(l.origin, l.epoch) == 0 { // the blocks themselves are gone
			l.missingSummaries = nil
			continue
		}
		if l.summaryAttempts >= len(n.v3Members) { // all members have been asked
			l.summaryAttempts = 0
			l.nextSummaryRequest = now.Add(summaryRetryInterval)
			continue
		}

		n.lastSummaryRequest = now
		request := logHeader(kindSummaryRequest, l.origin, l.epoch)
		request = appendRanges(request, l.missingSummaries.firstRanges(maxRangesPerPull))
		n.queueMessage(n.v3Members[l.summaryAttempts], request)
		l.summaryAttempts++
		return
	}
}

// onSummaryRequest handles a peer's request for the evidence summaries of blocks. The reply contains the requested
// blocks that have a summary, and the ranges of sequence numbers that were searched completely.
func (n *Node) onSummaryRequest(from string, r *reader, now time.Time) error {
	origin := r.readName()
	epoch := r.readUint64()
	requested := r.readRanges()
	if r.failed {
		return errMalformed
	}

	l := n.logs[logKey{origin, epoch}]
	if l == nil || !n.admitReply(now) {
		return nil
	}

	var w recordWriter
	scanned := 0
	available := requested.intersect(l.known).minus(l.missingSummaries)
	writeIfSummarized := func(e *block.Entry) (proceed bool) {
		scanned++
		if scanned > maxSummaryScan {
			return false
		}
		if e.Grounds == "" {
			return true
		}
		return w.add(e, maxSummaryReplyBytes)
	}
	complete := n.writeRanges(&w, logKey{origin, epoch}, available, writeIfSummarized)
	if len(complete) == 0 {
		return nil
	}

	reply := appendRanges(logHeader(kindSummaryReply, origin, epoch), complete)
	reply = append(reply, w.buf...)
	n.replyBytes += len(reply)
	n.queueMessage(from, reply)
	return nil
}

// onSummaryReply handles a reply with evidence summaries. It merges the blocks in the reply into the block table again,
// which adds the summaries to the stored entries.
func (n *Node) onSummaryReply(r *reader, now time.Time) error {
	origin := r.readName()
	epoch := r.readUint64()
	complete := r.readRanges()
	records := r.readRecords(origin, epoch, nil)
	if r.failed {
		return errMalformed
	}

	l := n.logs[logKey{origin, epoch}]
	if l == nil || len(l.missingSummaries.intersect(complete)) == 0 {
		return nil
	}

	n.applyRecords(l, records, now)
	l.missingSummaries = l.missingSummaries.minus(complete).coalesce()

	// Send the next request at once, and to the same member.
	l.summaryAttempts = max(0, l.summaryAttempts-1)
	n.lastSummaryRequest = time.Time{}
	return nil
}
