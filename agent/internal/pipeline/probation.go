package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// ProbationPassedReason is the reason recorded when accepted mail during probation ends a block.
const ProbationPassedReason = "a known sender, whose mail was accepted on parole"

// EndProbationLocked ends the block of a known sender, on all nodes. The source keeps half of its score and can be
// blocked again at once. It is the Prove callback of package probation, which runs while an event is processed.
func (p *Pipeline) EndProbationLocked(source netip.Prefix, now time.Time) {
	x := p.o.Table.Decide(source, now)
	if x.By == nil {
		return
	}
	r, err := p.o.Table.Apply(block.Entry{Prefix: source, Kind: block.Clear, Cause: x.By.Cause, Hits: 1, Until: now, Reason: ProbationPassedReason}, now)
	if err != nil {
		p.o.Log.Warn("a known sender has proven himself, and stays blocked", "source", source, "error", err)
		return
	}
	p.scorer.Halve(source, now)
	p.o.State.Audit(store.Audit{Time: now.UTC(), Who: "agent", Action: "unblock", Prefix: source, Detail: ProbationPassedReason})
	p.o.State.WritePriority(r.Entry)
	p.o.Cluster.SchedulePublish()
	p.o.Log.Info("unblocked", "prefix", source, "because", ProbationPassedReason)
}

// resumeProbations offers all blocks of the table to the probation tracker.
func (p *Pipeline) resumeProbations() {
	if p.o.Probation == nil {
		return
	}
	for from := uint32(0); ; {
		list, next := p.o.Table.Entries(from, 10_000)
		for i := range list {
			p.o.Probation.Enroll(&list[i], time.Now())
		}
		if from = next; len(list) == 0 || next == 0 {
			return
		}
	}
}

// ProbationBlock returns the entry that blocks source, and reports whether a probation on this host may end that block.
func (p *Pipeline) ProbationBlock(source netip.Prefix, now time.Time) (*block.Entry, bool) {
	x := p.o.Table.Decide(source, now)
	if !x.Drop || x.By == nil || p.o.Table.OverlapsManual(source, now) {
		return x.By, false
	}
	return x.By, x.By.Origin == p.o.Node || p.rejectsUnknownRecipients()
}

// rejectsUnknownRecipients reports whether this host validates recipients. A backup MX that accepts everything must not
// end the blocks of other hosts.
func (p *Pipeline) rejectsUnknownRecipients() bool {
	for _, kinds := range p.Events() {
		if kinds[maillog.UnknownRecipient] > 0 {
			return true
		}
	}
	return false
}
