package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// ProbationPassedReason is the audit trail text for unblocking a known sender because the MTA accepted its mail on a
// trial connection.
const ProbationPassedReason = "known sender whose mail was accepted on probation"

// EndProbationLocked lifts the block of a known sender on all nodes, after the MTA accepted its mail on a trial
// connection. The source keeps half of its score and can be blocked again at once. Package probation calls it through
// its LiftBlock callback while an event is being processed.
func (p *Pipeline) EndProbationLocked(source netip.Prefix, now time.Time) {
	x := p.opts.Table.Decide(source, now)
	if x.By != nil && p.liftBlockLocked(source, x.By.Cause, ProbationPassedReason, now) {
		p.scorer.HalveScore(source, now)
	}
}

// liftBlockLocked unblocks source on all nodes, without a grace period, and reports whether that succeeded.
func (p *Pipeline) liftBlockLocked(source netip.Prefix, cause block.Cause, reason string, now time.Time) bool {
	r, err := p.opts.Table.Apply(block.Entry{Prefix: source, Kind: block.Clear, Cause: cause, Hits: 1, Until: now, Reason: reason}, now)
	if err != nil {
		p.opts.Log.Warn("cannot unblock a "+reason, "client", source, "error", err)
		return false
	}
	p.opts.State.Audit(store.Audit{Time: now.UTC(), Who: "agent", Action: "unblock", Prefix: source, Detail: reason})
	p.opts.State.WritePriority(r.Entry)
	p.opts.Cluster.SchedulePublish()
	p.opts.Log.Info("client unblocked", "prefix", source, "because", reason)
	return true
}

// resumeProbations passes every entry of the block table to the probation tracker, which allows trial connections from
// blocked known senders.
func (p *Pipeline) resumeProbations() {
	if p.opts.Probation == nil {
		return
	}
	for from := uint32(0); ; {
		list, next := p.opts.Table.Entries(from, 10_000)
		for i := range list {
			p.opts.Probation.Enroll(&list[i], time.Now())
		}
		if from = next; len(list) == 0 || next == 0 {
			return
		}
	}
}

// LookupBlockForProbation returns the entry that blocks source. It also reports whether this host may lift that block
// if the MTA accepts mail from the source on a trial connection.
func (p *Pipeline) LookupBlockForProbation(source netip.Prefix, now time.Time) (*block.Entry, bool) {
	x := p.opts.Table.Decide(source, now)
	if !x.Drop || x.By == nil || p.opts.Table.OverlapsManual(source, now) {
		return x.By, false
	}
	return x.By, x.By.Origin == p.opts.Node || p.rejectsUnknownRecipients()
}

// rejectsUnknownRecipients reports whether this host's MTA has rejected an unknown recipient. If not, the host may be a
// backup MX that accepts all mail, and mail accepted here must not lift blocks made by other nodes.
func (p *Pipeline) rejectsUnknownRecipients() bool {
	for _, kinds := range p.Events() {
		if kinds[maillog.UnknownRecipient] > 0 {
			return true
		}
	}
	return false
}
