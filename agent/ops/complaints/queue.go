package complaints

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file holds the complaints that are not complete yet.

// A submission is the part of a pendingComplaint that is saved, and sent to peers. It does not change once queued.
type submission struct {
	Complaint
	ID       uint64    `json:"id"` // random
	At       time.Time `json:"at"`
	Reporter Reporter  `json:"reporter"`
	// IsReport is set for a feedback report, and for any message that was submitted without a user's name.
	IsReport bool `json:"report,omitempty"`
	// IsOnlyReport is set for a message that would be a complaint if an operator had submitted it.
	IsOnlyReport bool   `json:"only_report,omitempty"`
	SenderHash   uint64 `json:"sender_hash,omitempty"` // replaces Sender in a request to a peer
}

func (s *submission) isWithdrawal() bool { return s.NotSpam && !s.IsFeedbackReport }

// A pendingComplaint is a complaint that awaits verification against the log of this node or a peer, or a withdrawal
// that the peers have yet to receive.
type pendingComplaint struct {
	submission
	submittedAt    time.Time // by the clock of the node on which it was submitted
	isFromPeer     bool
	foundComplaint bool        // the withdrawal has retracted a complaint on this node
	withdrawn      atomic.Bool // the user has retracted the complaint
	isDeleted      bool        // the state file no longer needs the submission; guarded by Inbox.mu
	isOutcomeSaved atomic.Bool // the effects of a peer's submission are on disk

	// These fields hold the outcome so far. They belong to Run, and then to RunForwarding.
	result     control.ComplaintResult
	rejection  *RejectError
	answeredBy map[string]bool // by the name of the peer

	answerOnce sync.Once
	answered   chan struct{} // closed when response and err are set
	response   control.ComplaintResult
	err        error
}

func newPending(s submission) *pendingComplaint {
	return &pendingComplaint{submission: s, submittedAt: s.At, answered: make(chan struct{})}
}

// needsPeers reports whether the answer of another node can change the outcome.
func (p *pendingComplaint) needsPeers() bool {
	return p.isWithdrawal() || p.rejection != nil && p.rejection.Cause.rank() < rankFinal
}

// answer wakes the request that waits for the complaint. Only the first call has an effect.
func (p *pendingComplaint) answer(response control.ComplaintResult, err error) {
	p.answerOnce.Do(func() {
		p.response = response
		p.err = err
		close(p.answered)
	})
}

func (in *Inbox) enqueue(pending *pendingComplaint) error {
	in.mu.Lock()
	defer in.mu.Unlock()

	limit := maxPendingComplaints
	if pending.IsReport {
		limit -= reservedForUsers
	}
	if len(in.queue)+len(in.forwarded) >= limit {
		return rejectf(CauseTooMany, "try again in a few minutes", "the queue is full (%d complaints)", limit)
	}

	in.queue = append(in.queue, pending)
	in.storeLocked(pending)
	in.wakeup.Notify()
	return nil
}

// nextBatch dequeues the complaints for the next log search.
func (in *Inbox) nextBatch() []*pendingComplaint {
	in.mu.Lock()
	defer in.mu.Unlock()

	n := min(len(in.queue), maxBatchSize)
	in.currentBatch = in.queue[:n:n]
	in.queue = in.queue[n:]
	if len(in.queue) == 0 {
		in.queue = nil // releases the array
	}
	return in.currentBatch
}

// expireOutcomes discards the old outcomes that were kept for the peers and for the status.
func (in *Inbox) expireOutcomes(now time.Time) {
	in.mu.Lock()
	defer in.mu.Unlock()

	maps.DeleteFunc(in.fromPeers, func(_ uint64, p *pendingComplaint) bool { return now.Sub(p.At) > outcomeLifetime })
	for len(in.stats.Rejected) > 0 && now.Sub(in.stats.Rejected[0].Time) > reportLifetime {
		in.stats.Rejected = in.stats.Rejected[1:]
		in.rejectedChanged = true
	}
}

// Redact erases personal data. It applies edit to the reasons of the rejected reports, and retracts the queued
// complaints whose envelope sender edit would change. The next commit of the state file includes the result.
func (in *Inbox) Redact(edit func(string) string) {
	in.mu.Lock()
	defer in.mu.Unlock()

	for i := range in.stats.Rejected {
		in.stats.Rejected[i].Reason = edit(in.stats.Rejected[i].Reason)
	}
	in.rejectedChanged = true

	for _, pending := range slices.Concat(in.forwarded, in.currentBatch, in.queue) {
		if edit(pending.Sender) != pending.Sender {
			pending.withdrawn.Store(true)
			in.deleteLocked(pending)
		}
	}
}
