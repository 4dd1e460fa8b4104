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

// This file passes verdicts to the judge, and records the results.

// newPolicy creates the policy of the live agent. Its gates are called with p.mu held.
func (p *Pipeline) newPolicy() *policy.Policy {
	known := func(a netip.Addr, now time.Time) bool { return p.o.Known.Of(a, p.o.Table.Steady(now)).Known() }
	return &policy.Policy{Table: p.o.Table, Score: p.scorer, Hits: p.hits, Known: known, Gates: policy.Gates(
		p.o.Lists.gate,
		policy.SpareNeighbours(p.holdsOwnLocked, p.o.Config.SourceOf),
		policy.SpareOthers(p.scorer),
		func(c *policy.Case) policy.Answer {
			return policy.Answer{Wait: p.pending.waitLocked(c.Verdict, c.Source)}
		},
		policy.SpareNames(p.o.Names.Allowed),
	)}
}

// EvaluateLocked applies the policy to a verdict, and blocks the source if no gate exempts it. Other packages may call
// it only from a function that they passed to WithScores.
func (p *Pipeline) EvaluateLocked(v *score.Verdict, source netip.Addr, now time.Time) {
	c := policy.Case{Verdict: v, Source: source, Now: now}
	p.recordLocked(&c, p.policy.Enter(&c))
}

// recordLocked logs and stores the result of a case.
func (p *Pipeline) recordLocked(c *policy.Case, o policy.Outcome) {
	v, now := c.Verdict, c.Now
	switch {
	case o.Wait:
	case o.Gate != "":
		p.sparedLocked(c, &o)
	case o.Err != nil:
		if p.o.Warnings.Due("apply", time.Minute, now) {
			p.o.Log.Error("a source could not be blocked", "prefix", v.Prefix, "cause", v.Cause, "error", o.Err)
		}
	case o.Result.Entry.Cause == block.Manual: // a person has blocked it already
	default:
		p.blockedLocked(v, &o.Result, now)
		res, source := o.Result, c.Source
		p.notifyLocked(func(obs Observer) { obs.OnBlock(v, source, &res, now) })
	}
}

// sparedLocked logs once an hour that a gate spared a source.
func (p *Pipeline) sparedLocked(c *policy.Case, o *policy.Outcome) {
	v := c.Verdict
	if o.Gate == policy.Names {
		p.o.Registry.Used(o.Spared, v.Prefix, c.Now)
	} else if o.Gate == policy.Never {
		p.o.Registry.Count(v.Prefix, c.Now)
	}
	if !p.o.Warnings.Due("source spared "+v.Prefix.String(), time.Hour, c.Now) {
		return
	}
	p.notifyLocked(Observer.OnExempt)
	words := v.Evidence.Words()
	p.o.Log.Info("not blocked", "prefix", v.Prefix, "gate", o.Gate, "because", o.Spared, "cause", v.Cause, "evidence", words)
	by := o.Gate + " (" + o.Spared + ")"
	if o.Gate == policy.Names {
		by = "allowed by " + o.Spared
	}
	p.o.State.Audit(store.Audit{Time: c.Now.UTC(), Who: "agent", Action: "spare", Prefix: v.Prefix, Detail: fmt.Sprintf("%s: %s; %s", v.Cause, words, by)})
}

// blockedLocked records a new block: in the state file, in the log, for the other nodes, and for the open sessions that it
// ends.
func (p *Pipeline) blockedLocked(v *score.Verdict, res *block.Result, now time.Time) {
	if res.Unenforced != "" && p.o.Warnings.Due("unenforced", time.Minute, now) {
		p.o.Log.Error("the kernel did not take a block", "prefix", v.Prefix, "error", res.Unenforced)
	}
	words := v.Evidence.Words()
	ev := policy.Evidence(v.Prefix, &v.Evidence, p.samples.Get(p.o.Config.SourceOf(v.Source.Addr())))
	if b, err := json.Marshal(ev); err == nil && v.List == 0 { // a list alone says it all, and another block may stand on the evidence there
		p.o.State.PutEvidence(v.Prefix, b)
	}
	p.o.State.Audit(store.Audit{Time: now.UTC(), Who: "agent", Action: "block", Prefix: v.Prefix, Detail: fmt.Sprintf("%s: %s", v.Cause, words)})
	if !res.Already {
		p.made[v.Cause]++
	}
	p.o.Warnings.LogBlock(res.Entry, words, ev.Reason, now)
	p.o.State.ScheduleCommit()
	p.o.Ports.Blocked(v.Prefix)
	p.o.Probation.Consider(&res.Entry, now)
	p.o.Cluster.PublishSoon()
	p.o.Registry.Count(v.Prefix, now) // an allow may let the source pass all the same
}

// holdsOwnLocked reports whether a prefix contains an own address or a gateway.
func (p *Pipeline) holdsOwnLocked(prefix netip.Prefix) bool {
	return slices.ContainsFunc(p.own, prefix.Contains)
}

// hits counts the events that add points.
func (p *Pipeline) hits(c *score.Counts) (n uint32) {
	for k, x := range c {
		if p.o.Config.Weights[k] > 0 {
			n += x
		}
	}
	return n
}

// resetLocked forgets what speaks against all sources in some prefixes, as an unblock needs it.
func (p *Pipeline) resetLocked(list []netip.Prefix) {
	p.scorer.ResetMany(list)
	whole := make([]netip.Prefix, len(list))
	for i, prefix := range list {
		if whole[i] = prefix; prefix.Bits() > p.o.Config.SourceOf(prefix.Addr()).Bits() {
			whole[i] = p.o.Config.SourceOf(prefix.Addr())
		}
	}
	p.notifyLocked(func(o Observer) { o.OnReset(whole) })
}

// Reset resets the scores in prefixes that an operator has unblocked, and records that for the state file.
func (p *Pipeline) Reset(list []netip.Prefix) {
	if len(list) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetLocked(list)
	for _, prefix := range list {
		p.o.State.Reset(prefix)
	}
}

// HalveScore halves the score of a source that has ended its own block.
func (p *Pipeline) HalveScore(source netip.Prefix, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.scorer.Halve(source, now)
}
