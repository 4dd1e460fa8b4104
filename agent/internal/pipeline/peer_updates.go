package pipeline

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file applies the block entries and scores that peers replicate to this node, and answers their queries about
// local scores.

// SharedSourceRules returns allowlist rules for addresses that many local users connect from or that send much of this
// node's mail. The rules keep blocks replicated from peers from affecting those addresses.
func (p *Pipeline) SharedSourceRules() (list []block.Never) {
	if p.opts.Config.Cluster == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.scorer.Exemptions(time.Now()) {
		n := block.Never{Prefix: s.Prefix, Rule: s.Reason, Sender: true}
		if s.SubmissionOnly {
			n.Ports = block.ScopeSubmission
		}
		list = append(list, n)
	}
	return list
}

// highMailVolumeMin is the number of accepted messages at which a source counts as a high-volume sender
// (replica.MuchMail), because that many cannot be a coincidence. A source's message count halves every week.
const highMailVolumeMin = 20

// AcceptedMailVolume rates how much mail this node has recently accepted from a source. A source whose score is at
// least a quarter of the block threshold is rated NoMail.
func (p *Pipeline) AcceptedMailVolume(prefix netip.Prefix) replica.MailVolume {
	p.mu.Lock()
	defer p.mu.Unlock()
	a, ok := p.scorer.Lookup(prefix.Addr(), time.Now())
	switch {
	case !ok || a.Evidence.Accepted == 0 || a.Evidence.Score >= a.Evidence.Threshold/4:
		return replica.NoMail
	case a.Evidence.Accepted >= highMailVolumeMin:
		return replica.MuchMail
	}
	return replica.SomeMail
}

// SenderCount returns the number of sources whose score has been reduced because mail from them was accepted.
func (p *Pipeline) SenderCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.scorer.SenderCount()
}

// OnRemoteEntries handles blocks and unblocks from peers after they were added to the block table. It updates the log,
// the audit trail and the scores, and schedules the closing of newly blocked sources' connections.
func (p *Pipeline) OnRemoteEntries(list []block.Entry) {
	now := time.Now()
	suspended := p.opts.Table.Suspended()
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := now.Unix(); s != p.peerChangeSecond {
		p.peerChangeSecond, p.peerChangeCount = s, 0
	}
	for i := range list {
		e := &list[i]
		if slices.Contains(suspended, e.Origin) {
			continue
		}
		switch e.Kind {
		case block.Block:
			if e.List != 0 && !p.opts.Table.RejectsByList(e.List) {
				continue // the local MTA does not use this DNSBL, so the block does not apply
			}
			if p.notifyPeerEntryLocked(e) {
				p.opts.RulesChanged()
				continue
			}
			p.opts.Ports.CloseSessions(e.Prefix)
			p.opts.Probation.Enroll(e, now)
			p.opts.AllowlistRegistry.CountUse(e.Prefix, now)
		case block.Clear:
			// Old evidence must not cause a new block of a source that was unblocked.
			switch {
			case e.IsDelisting():
				p.scorer.HalveScore(e.Prefix, now)
				if e.SelfService() {
					p.notifyPeerEntryLocked(e)
				}
			case p.opts.Table.ClearedAt(e.Prefix) >= e.Stamp:
				p.scheduleScoreResetLocked(e.Prefix)
			}
		case block.OriginClear:
			if e.Target == p.opts.Node { // all of this node's blocks were withdrawn; old scores would recreate them
				p.resetAllScoresLocked()
			}
		}
		if e.Automatic() {
			continue
		}
		if p.peerChangeCount++; p.peerChangeCount <= cluster.MaxRemoteAudits {
			p.opts.State.Audit(remoteAuditRecord(e, now))
		}
		if p.peerChangeCount <= cluster.MaxRemoteLogLines {
			p.opts.Log.Info("manual change replicated from peer", "node", e.Origin, "action", auditAction(e), "prefix", e.Prefix, "target", e.Target)
		}
	}
}

var allIPv4, allIPv6 = netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")

// maxPendingResets is the number of unblocked networks whose score resets can be queued. If the queue overflows, the
// scores of all sources are reset instead.
const maxPendingResets = 10_000

func (p *Pipeline) scheduleScoreResetLocked(prefix netip.Prefix) {
	if q := p.opts.Config.SourceOf(prefix.Addr()); prefix.Bits() >= q.Bits() {
		p.resetScoresLocked([]netip.Prefix{prefix})
	} else if len(p.pendingResets) < maxPendingResets {
		p.pendingResets = append(p.pendingResets, prefix)
	} else {
		p.pendingResets = []netip.Prefix{allIPv4, allIPv6}
	}
}

// FlushScoreResets resets the scores in all networks that peers have unblocked, in a single scan of the score table.
func (p *Pipeline) FlushScoreResets() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.pendingResets) > 0 {
		p.resetScoresLocked(p.pendingResets)
		p.pendingResets = nil
	}
}

func auditAction(e *block.Entry) string {
	switch e.Kind {
	case block.Clear:
		return "unblock"
	case block.OriginClear:
		return "origin clear"
	}
	return e.Kind.String()
}

// SelfServiceReason is the audit trail text for a block that was ended by self-service delisting.
const SelfServiceReason = "unblocked through the self-service page"

func remoteAuditRecord(e *block.Entry, now time.Time) store.Audit {
	a := store.Audit{Time: now.UTC(), Who: "node " + e.Origin, Action: auditAction(e), Prefix: e.Prefix}
	switch {
	case e.Target != "":
		a.Detail = "all entries of node " + e.Target
	case e.SelfService(): // releases up to 0.3.0 do not distinguish probation from self-service
		a.Detail = SelfServiceReason + ", or after its mail was accepted on probation"
	case e.IsDelisting():
		a.Detail = "its mail was accepted on probation, or a DNSBL no longer lists it"
	}
	return a
}

// applyPeerScoresLocked evaluates a source using the scores that peers have reported for it.
func (p *Pipeline) applyPeerScoresLocked(prefix netip.Prefix, now time.Time) {
	bad, good := p.opts.Cluster.RemoteEvidence(prefix)
	if v, ok := p.scorer.SetPeerScore(prefix.Addr(), bad, good, now); ok {
		p.EvaluateLocked(&v, prefix.Addr(), now)
	}
	p.logNoticesLocked()
}

// ApplyPeerScores evaluates a source again, because other nodes have sent their scores for it.
func (p *Pipeline) ApplyPeerScores(source netip.Prefix) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.applyPeerScoresLocked(source, time.Now())
}

// ResetAllScores resets the scores of all sources.
func (p *Pipeline) ResetAllScores() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetAllScoresLocked()
}

func (p *Pipeline) resetAllScoresLocked() {
	p.resetScoresLocked([]netip.Prefix{allIPv4, allIPv6})
	p.pendingResets = nil
}

// notifyPeerEntryLocked passes a block or delisting from another node to the observers. It reports whether an observer
// has exempted the affected address on this host.
func (p *Pipeline) notifyPeerEntryLocked(e *block.Entry) (exempt bool) {
	p.notifyLocked(func(o Observer) { exempt = o.OnRemote(e) || exempt })
	return exempt
}
