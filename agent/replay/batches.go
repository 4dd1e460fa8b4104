package replay

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A client can pipeline many recipients. The server answers all of them, even if the first few cause a block or fail a
// trial. The log does not show pipelining, so this file infers it from the pace of the rejections.

// A batch is a series of rejections in one session that has reached the server, at more than one per second on average.
type batch struct {
	first, last int64 // Unix times
	size        int64
}

// A sessionKey separates the parallel sessions of a client, as far as the log does.
type sessionKey struct {
	client  netip.Addr
	process uint32
}

const (
	// maxBatchGapSeconds allows for Postfix, which delays each reply by a second after ten errors.
	maxBatchGapSeconds = 2
	// maxBatchSize ends a batch in a log that does not separate the sessions of a flood.
	maxBatchSize = 250
	// maxBatches is the number of recent batches that are remembered.
	maxBatches = 1024
)

// mayBePipelined reports whether an event rejects a command that a client can send without waiting for a reply.
func mayBePipelined(e *maillog.Event) bool { return e.IsRejection() && e.Kind != maillog.AuthFailure }

// isOpen reports whether a rejection at the Unix time now would continue the batch.
func (b *batch) isOpen(now int64) bool {
	keepsPace := now >= b.first && now-b.first < b.size
	return keepsPace && now-b.last <= maxBatchGapSeconds && b.size < maxBatchSize
}

// continuesBatch reports whether an event belongs to a batch whose start has reached the server.
func (r *replay) continuesBatch(e *maillog.Event, at time.Time) bool {
	b := r.batches.Get(sessionKey{e.Source, e.Process})
	return b != nil && b.isOpen(at.Unix()) && mayBePipelined(e)
}

// followBatch updates the batch of a session with an event.
func (r *replay) followBatch(e *maillog.Event, isPrevented bool, at time.Time) {
	session := sessionKey{e.Source, e.Process}
	if e.Kind == maillog.Connect || e.Kind == maillog.Disconnect {
		r.batches.Delete(session)
		return
	}
	if isPrevented || !mayBePipelined(e) {
		return
	}

	now := at.Unix()
	b := r.batches.Touch(session, maxBatches)
	if !b.isOpen(now) {
		*b = batch{first: now}
	}
	b.last = now
	b.size++
}
