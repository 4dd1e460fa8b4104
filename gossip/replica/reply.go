package replica

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file replies to the requests of peers for missing entries.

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
		return errMalformed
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
