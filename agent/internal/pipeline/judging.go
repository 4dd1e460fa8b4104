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

// NewJudge creates the gates of the live agent. They are called with d.mu held.
func (d *Pipeline) NewJudge() *policy.Policy {
	known := func(a netip.Addr, now time.Time) bool { return d.Known.Of(a, d.Steady(now)).Known() }
	return &policy.Policy{Table: d.Table, Score: d.Scorer, Hits: d.hits, Known: known, Gates: policy.Gates(
		d.Lists.askLists,
		policy.SpareNeighbours(d.holdsOwnLocked, d.PrefixOf),
		policy.SpareOthers(d.Scorer),
		func(c *policy.Case) policy.Answer {
			return policy.Answer{Wait: d.Waiting.waitLocked(c.Verdict, c.Source)}
		},
		policy.SpareNames(d.Names.Allowed),
	)}
}

// JudgeLocked passes a verdict through the gates.
func (d *Pipeline) JudgeLocked(v *score.Verdict, source netip.Addr, now time.Time) {
	c := policy.Case{Verdict: v, Source: source, Now: now}
	d.judgedLocked(&c, d.Judges.Enter(&c))
}

// judgedLocked logs and stores the result of a case.
func (d *Pipeline) judgedLocked(c *policy.Case, o policy.Outcome) {
	v, now := c.Verdict, c.Now
	switch {
	case o.Wait:
	case o.Gate != "":
		d.sparedLocked(c, &o)
	case o.Err != nil:
		if d.Alarms.Due("apply", time.Minute, now) {
			d.Log.Error("a source could not be blocked", "prefix", v.Prefix, "cause", v.Cause, "error", o.Err)
		}
	case o.Result.Entry.Cause == block.Manual: // a person has blocked it already
	default:
		d.blockedLocked(v, &o.Result, now)
		d.Desk.Blocked(v, c.Source, &o.Result, now)
	}
}

// sparedLocked logs once an hour that a gate spared a source.
func (d *Pipeline) sparedLocked(c *policy.Case, o *policy.Outcome) {
	v := c.Verdict
	if o.Gate == policy.Names {
		d.Book.Used(o.Spared, v.Prefix, c.Now)
	} else if o.Gate == policy.Never {
		d.Book.Count(v.Prefix, c.Now)
	}
	if !d.Alarms.Due("source spared "+v.Prefix.String(), time.Hour, c.Now) {
		return
	}
	d.Desk.Spared()
	words := v.Evidence.Words()
	d.Log.Info("not blocked", "prefix", v.Prefix, "gate", o.Gate, "because", o.Spared, "cause", v.Cause, "evidence", words)
	by := o.Gate + " (" + o.Spared + ")"
	if o.Gate == policy.Names {
		by = "allowed by " + o.Spared
	}
	d.Keeper.Audit(store.Audit{Time: c.Now.UTC(), Who: "agent", Action: "spare", Prefix: v.Prefix, Detail: fmt.Sprintf("%s: %s; %s", v.Cause, words, by)})
}

// blockedLocked records a new block: in the state file, in the log, for the other nodes, and for the open sessions that it
// ends.
func (d *Pipeline) blockedLocked(v *score.Verdict, res *block.Result, now time.Time) {
	if res.Unenforced != "" && d.Alarms.Due("unenforced", time.Minute, now) {
		d.Log.Error("the kernel did not take a block", "prefix", v.Prefix, "error", res.Unenforced)
	}
	words := v.Evidence.Words()
	ev := policy.Evidence(v.Prefix, &v.Evidence, d.Samples.Get(d.PrefixOf(v.Source.Addr())))
	if b, err := json.Marshal(ev); err == nil && v.List == 0 { // a list alone says it all, and another block may stand on the evidence there
		d.Keeper.PutEvidence(v.Prefix, b)
	}
	d.Keeper.Audit(store.Audit{Time: now.UTC(), Who: "agent", Action: "block", Prefix: v.Prefix, Detail: fmt.Sprintf("%s: %s", v.Cause, words)})
	if !res.Already {
		d.Made[v.Cause]++
	}
	d.Alarms.LogBlock(res.Entry, words, ev.Reason, now)
	d.Keeper.ScheduleCommit()
	d.Ports.Blocked(v.Prefix)
	d.Parole.Consider(&res.Entry, now)
	d.Cluster.PublishSoon()
	d.Book.Count(v.Prefix, now) // an allow may let the source pass all the same
}

// holdsOwnLocked reports whether a prefix contains an own address or a gateway.
func (d *Pipeline) holdsOwnLocked(p netip.Prefix) bool { return slices.ContainsFunc(d.Own, p.Contains) }

// hits counts the events that add points.
func (d *Pipeline) hits(c *score.Counts) (n uint32) {
	for k, x := range c {
		if d.Config.Weights[k] > 0 {
			n += x
		}
	}
	return n
}

// ResetLocked forgets what speaks against all sources in some prefixes, as an unblock needs it.
func (d *Pipeline) ResetLocked(list []netip.Prefix) {
	d.Scorer.ResetMany(list)
	whole := make([]netip.Prefix, len(list))
	for i, p := range list {
		if whole[i] = p; p.Bits() > d.PrefixOf(p.Addr()).Bits() {
			whole[i] = d.PrefixOf(p.Addr())
		}
	}
	d.Desk.Reset(whole)
}
