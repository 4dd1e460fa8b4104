package pipeline

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file passes the scorer's verdicts (proposed blocks) to the policy and records the outcomes.

// newPolicy creates the policy that decides whether a block proposed by the scorer is applied. The policy's checks are
// called with p.mu held.
func (p *Pipeline) newPolicy() *policy.Policy {
	known := func(a netip.Addr, now time.Time) bool {
		return p.opts.KnownSenders.Lookup(a, p.opts.Table.TrustedNow(now)).Known()
	}
	return &policy.Policy{Table: p.opts.Table, Scorer: p.scorer, CountHits: p.countScoredEvents, IsKnownSender: known, Gates: policy.Gates(
		p.opts.DNSLists.applyListResults,
		policy.ProtectOwnNetwork(p.containsOwnAddrLocked, p.opts.Config.SourceOf),
		policy.ExemptSharedSources(p.scorer),
		func(c *policy.Case) policy.Result {
			return policy.Result{Wait: p.ptrLookups.enqueueLocked(c.Verdict, c.Source)}
		},
		policy.ExemptDNSAllowlisted(p.opts.DNSAllowlist.MatchingEntry),
	)}
}

// EvaluateLocked applies the policy to a verdict (a proposed block), and blocks the source unless one of the policy's
// checks exempts it. Other packages may call it only from a function that they passed to WithScores.
func (p *Pipeline) EvaluateLocked(v *score.Verdict, source netip.Addr, now time.Time) {
	c := policy.Case{Verdict: v, Source: source, Now: now}
	p.recordOutcomeLocked(&c, p.policy.Evaluate(&c))
}

// recordOutcomeLocked logs and stores the policy's decision on a proposed block.
func (p *Pipeline) recordOutcomeLocked(c *policy.Case, o policy.Outcome) {
	v, now := c.Verdict, c.Now
	switch {
	case o.Wait:
	case o.Gate != "":
		p.recordExemptionLocked(c, &o)
	case o.Err != nil:
		if p.opts.Warnings.ShouldLog("apply", time.Minute, now) {
			p.opts.Log.Error("cannot block client", "prefix", v.Prefix, "cause", v.Cause, "error", o.Err)
		}
	case o.Result.Entry.Cause == block.Manual: // an operator has already blocked the source
	default:
		p.recordBlockLocked(v, &o.Result, now)
		res, source := o.Result, c.Source
		p.notifyLocked(func(obs Observer) { obs.OnBlock(v, source, &res, now) })
	}
}

// recordExemptionLocked records that a policy check exempted a source from a block. It logs this at most once an hour
// per source.
func (p *Pipeline) recordExemptionLocked(c *policy.Case, o *policy.Outcome) {
	v := c.Verdict
	if o.Gate == policy.GateNames {
		p.opts.AllowlistRegistry.CountUseOfEntry(o.ExemptReason, v.Prefix, c.Now)
	} else if o.Gate == policy.GateNever {
		p.opts.AllowlistRegistry.CountUse(v.Prefix, c.Now)
	}
	if !p.opts.Warnings.ShouldLog("source spared "+v.Prefix.String(), time.Hour, c.Now) {
		return
	}
	p.notifyLocked(Observer.OnExempt)
	description := v.Evidence.Describe()
	p.opts.Log.Info("client not blocked", "prefix", v.Prefix, "exemption", policy.GateLabel(o.Gate), "because", o.ExemptReason, "cause", v.Cause, "evidence", description)
	by := "exempt: " + o.ExemptReason
	if o.Gate == policy.GateNames {
		by = "allowlisted by " + o.ExemptReason
	}
	p.opts.State.Audit(store.Audit{Time: c.Now.UTC(), Who: "agent", Action: "spare", Prefix: v.Prefix, Detail: fmt.Sprintf("%s: %s; %s", v.Cause, description, by)})
}

// recordBlockLocked stores and logs a new block, replicates it to the peers, and schedules the closing of the source's
// open connections.
func (p *Pipeline) recordBlockLocked(v *score.Verdict, res *block.Result, now time.Time) {
	if res.Unenforced != "" && p.opts.Warnings.ShouldLog("unenforced", time.Minute, now) {
		p.opts.Log.Error("cannot write block to the BPF map", "prefix", v.Prefix, "error", res.Unenforced)
	}
	description := v.Evidence.Describe()
	ev := policy.Evidence(v.Prefix, &v.Evidence, p.sampleLines.Get(p.opts.Config.SourceOf(v.Source.Addr())))
	// A block based only on a DNSBL needs no stored evidence, and must not overwrite the evidence for a score-based
	// block of the same prefix.
	if b, err := json.Marshal(ev); err == nil && v.List == 0 {
		p.opts.State.PutEvidence(v.Prefix, b)
	}
	p.opts.State.Audit(store.Audit{Time: now.UTC(), Who: "agent", Action: "block", Prefix: v.Prefix, Detail: fmt.Sprintf("%s: %s", v.Cause, description)})
	if !res.Already {
		p.blockCounts[v.Cause]++
	}
	p.opts.Warnings.LogBlock(res.Entry, description, ev.Reason, now)
	p.opts.State.ScheduleBlockCommit()
	p.opts.Ports.CloseSessions(v.Prefix)
	p.opts.Probation.Enroll(&res.Entry, now)
	p.opts.Cluster.SchedulePublish()
	p.opts.AllowlistRegistry.CountUse(v.Prefix, now) // if an allowlist entry overrides the block, count that entry as used
}

// containsOwnAddrLocked reports whether a prefix contains an address or a gateway of this host.
func (p *Pipeline) containsOwnAddrLocked(prefix netip.Prefix) bool {
	return slices.ContainsFunc(p.ownAddrs, prefix.Contains)
}

// countScoredEvents returns the number of events in c whose kind has a positive weight.
func (p *Pipeline) countScoredEvents(c *score.Counts) (n uint32) {
	for k, x := range c {
		if p.opts.Config.Weights[k] > 0 {
			n += x
		}
	}
	return n
}

// resetScoresLocked clears the offences of all sources in the given prefixes after an unblock, and notifies the
// observers.
func (p *Pipeline) resetScoresLocked(list []netip.Prefix) {
	p.scorer.ResetMany(list)
	whole := make([]netip.Prefix, len(list))
	for i, prefix := range list {
		if whole[i] = prefix; prefix.Bits() > p.opts.Config.SourceOf(prefix.Addr()).Bits() {
			whole[i] = p.opts.Config.SourceOf(prefix.Addr())
		}
	}
	p.notifyLocked(func(o Observer) { o.OnReset(whole) })
}

// ResetScores resets the scores in prefixes that an operator has unblocked, and records the reset in the state file.
func (p *Pipeline) ResetScores(list []netip.Prefix) {
	if len(list) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetScoresLocked(list)
	for _, prefix := range list {
		p.opts.State.RecordScoreReset(prefix)
	}
}

// HalveScore halves the score of a source after its self-service delisting.
func (p *Pipeline) HalveScore(source netip.Prefix, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.scorer.HalveScore(source, now)
}
