package complaints

import (
	"context"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// This file applies withdrawals, and ends a block if too few of its complaints remain.
//
// Every node receives a withdrawal, and decides by its own history of complaints (history.go). It starts from the points
// of the block, and subtracts only complaints that it knows to be withdrawn. A complaint that it has never seen
// therefore keeps counting.

// clockTolerance allows for the rounded start of a block, and for the clocks of other nodes.
const clockTolerance = 5 * time.Second

// retracts reports whether the withdrawal p applies to a complaint. It does not apply to a later one, because a node
// may send it again after a restart.
func (p *pendingComplaint) retracts(c complaintRecord) bool {
	return p.Reporter.made(c) && !c.SubmittedAt.After(p.submittedAt)
}

// withdraw removes the complaints that a withdrawal retracts on this node, and sets its result.
func (in *Inbox) withdraw(withdrawal *pendingComplaint) {
	source := in.opts.Block.SourceOf(withdrawal.Client)
	wasPending := in.withdrawPending(source, withdrawal)
	totals, wasCounted := in.opts.Counter.Withdraw(source, withdrawal.retracts, withdrawal.At)

	withdrawal.result.Source = source
	withdrawal.result.Words = "this user has no complaint about " + control.ShortPrefix(source) + " to withdraw"
	if wasPending || wasCounted {
		withdrawal.confirm()
		withdrawal.result.Reporters = totals.Reporters
		in.opts.Submit(in.engineInput(withdrawal.Client, in.localTally(withdrawal.Client), withdrawal.At))
	}
}

// confirm records that the withdrawal p has retracted a complaint.
func (p *pendingComplaint) confirm() {
	p.foundComplaint = true
	p.result.Words = "complaint about " + control.ShortPrefix(p.result.Source) + " withdrawn"
}

// withdrawPending retracts complaints that have not been verified yet. A user may move a message to Junk by mistake and
// move it back immediately.
func (in *Inbox) withdrawPending(source netip.Prefix, withdrawal *pendingComplaint) (found bool) {
	in.mu.Lock()
	defer in.mu.Unlock()

	for _, pending := range slices.Concat(in.queue, in.currentBatch, in.forwarded) {
		record := complaintRecord{Reporter: pending.Reporter, SubmittedAt: pending.submittedAt}
		isMatch := source.Contains(pending.Client) && withdrawal.retracts(record)
		if isMatch && !pending.isWithdrawal() && !pending.withdrawn.Swap(true) {
			found = true
			in.deleteLocked(pending)
		}
	}
	return found
}

// finishWithdrawal updates the score and the blocks of a client with the complaints of the peers, which may not have
// received the withdrawal yet.
func (in *Inbox) finishWithdrawal(ctx context.Context, withdrawal *pendingComplaint) {
	source := in.opts.Block.SourceOf(withdrawal.Client)
	local := in.opts.Counter.Totals(source, in.trustedNow())
	if local.Reporters > 0 || len(in.blocksForComplaints(source)) > 0 {
		tally, _ := in.clusterTally(ctx, withdrawal.Client)
		tally.Complaints = slices.DeleteFunc(tally.Complaints, withdrawal.retracts)
		if local.Reporters > 0 {
			in.opts.Submit(in.engineInput(withdrawal.Client, tally, local.LastComplaintAt))
		}
	}

	if in.opts.Counter.markWithdrawn(source, withdrawal) {
		withdrawal.result.Source = source
		withdrawal.confirm()
		in.liftIfWithdrawn(source)
	}
}

// liftWithdrawnBlocks finds the blocks that were made, or have arrived, just after a withdrawal.
func (in *Inbox) liftWithdrawnBlocks() {
	isWithdrawn := func(p pastComplaint) bool { return !p.WithdrawnAt.IsZero() }
	for _, source := range in.opts.Counter.sourcesInHistory(isWithdrawn) {
		in.liftIfWithdrawn(source)
	}
}

// liftIfWithdrawn ends the blocks for complaints of a source, unless any of them has enough complaints left.
func (in *Inbox) liftIfWithdrawn(source netip.Prefix) {
	blocks := in.blocksForComplaints(source)
	history := in.opts.Counter.historyOf(source)
	isJustified := func(b block.Entry) bool { return hasEnoughLeft(&b, history, in.opts.Block.Threshold) }
	if slices.ContainsFunc(blocks, isJustified) {
		return
	}

	for _, b := range blocks {
		in.opts.Submit(engine.Withdrawn(b.Prefix))
	}
}

// blocksForComplaints returns the blocks of a source, or of its addresses, whose cause is complaints.
func (in *Inbox) blocksForComplaints(source netip.Prefix) []block.Entry {
	const noLimit = 0
	now := time.Now()
	blocks, _ := in.opts.Table.Inside(source, noLimit, now)
	blocks = append(blocks, in.opts.Table.CoveringBlocks(source, now)...)

	return slices.DeleteFunc(blocks, func(b block.Entry) bool {
		return b.Cause != block.Complaint || b.Prefix.Bits() < source.Bits()
	})
}

// hasEnoughLeft reports whether a block still reaches the threshold, without the complaints that were withdrawn and with
// those that were made since its start.
func hasEnoughLeft(b *block.Entry, history []pastComplaint, threshold float64) bool {
	summary, _ := score.DecodeSummary(b.Grounds)
	i := slices.IndexFunc(summary.Rules, func(r score.SummaryRule) bool { return r.Rule == rules.Complaint })
	if i < 0 {
		return true
	}

	var counted, remaining []complaintRecord // with each user once
	slices.SortFunc(history, func(a, b pastComplaint) int { return a.At.Compare(b.At) })
	for _, past := range history {
		isWithdrawn := !past.WithdrawnAt.IsZero()
		endedEarlier := b.Since.Sub(past.At) >= day || isWithdrawn && b.Since.Sub(past.WithdrawnAt) > clockTolerance
		if endedEarlier {
			continue
		}

		precedesBlock := past.At.Sub(b.Since) <= clockTolerance && len(counted) < summary.Rules[i].Times
		if precedesBlock && !slices.ContainsFunc(counted, past.made) {
			counted = append(counted, past.complaintRecord)
		}
		if !isWithdrawn && !slices.ContainsFunc(remaining, past.made) {
			remaining = append(remaining, past.complaintRecord)
		}
	}

	pointsPerComplaint := float64(rules.Defaults[rules.Complaint].Points[rules.CategorySpam])
	change := math.Round((totalsOf(remaining).Weight - totalsOf(counted).Weight) * pointsPerComplaint)
	return change >= 0 || float64(summary.Points)+change >= threshold
}

// expireHistory removes the old complaints of clients that are not blocked for complaints.
func (in *Inbox) expireHistory(now time.Time) {
	isOld := func(p pastComplaint) bool { return !isRecent(p.At, now) }
	for _, source := range in.opts.Counter.sourcesInHistory(isOld) {
		if len(in.blocksForComplaints(source)) == 0 {
			in.opts.Counter.pruneHistory(source, isOld)
		}
	}
}
