package replay

import (
	"cmp"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file drives the decision engine with the events and the time of the logs.

// maxSources is the number of sources that the history tracks at a time, which takes 36 MB. The live agent tracks more.
// Evicting an offender loses little, because its score has decayed by the time that many other sources have been
// active. Offenders do not evict sources with credit.
const maxSources = 400_000

// initEngine creates the engine with an empty history.
func (r *replay) initEngine() {
	scoring := engine.Scoring(r.cfg.Scoring, r.table, 0)
	scoring.MaxSources = maxSources
	scoring.Blocked = func(p netip.Prefix, scope block.Scope, now time.Time) bool {
		// Most calls concern the block that was made or hit last, so check it first to save a table lookup.
		if b := r.recentBlock; b != nil && b.Prefix == p && b.Scope >= scope && b.isInForce(now) {
			return true
		}
		return r.table.Blocks(p, scope, now)
	}
	scoring.OnNetworkSuppressed = func(p netip.Prefix) {
		if r.withheldBlocks[p].IsZero() {
			r.withheldBlocks[p] = r.now
		}
	}
	r.history = history.New(scoring)
	r.allowlist.Set = dnsallow.New(dnsallow.Options{
		Senders:  r.cfg.DNSAllows,
		Resolver: r.opts.resolver,
		Log:      slog.New(slog.DiscardHandler),
	})
	r.engine = engine.New(engine.Options{
		Scoring:     r.cfg.Scoring,
		GivesTrials: r.cfg.GivesTrials(),
		Clustered:   r.cfg.Cluster != nil,
		Node:        nodeName,
		Table:       r.table,
		History:     r.history,
		Logins:      accounts.New(r.cfg.Privacy.Retention),
		Trials:      trials.New(1),
		Allowlist:   &r.allowlist,
	})
	if r.cfg.DNS.DetectLists && r.cfg.Weights[maillog.DNSBLReject] > 0 {
		r.dnsblRejects = mtareject.New(mtareject.Options{OnEnforcedChange: func([]string) {}})
	}
	for _, k := range []maillog.Kind{maillog.Connect, maillog.Disconnect, maillog.Other} {
		r.skipKinds[k] = r.cfg.Weights[k] == 0
	}
	var notes []string
	r.baseRules, notes = allowlist.BaseRules(r.cfg.Allow, r.opts.myNetworks, r.cfg.DNS.Resolvers, r.cfg.Block.IncludePrivate)
	for _, n := range notes {
		r.printNote(n)
	}
	r.installExemptions(nil)
}

// installExemptions gives the engine the never-block rules that the agent would have on this host.
func (r *replay) installExemptions(mxAddrs map[string][]netip.Addr) {
	mxRules, mxs := allowlist.MXRules(mxAddrs)
	r.step(engine.OwnAddrs{Host: allowlist.OwnAddrs(r.baseRules), MX: mxs})
	rules := slices.Concat(r.baseRules, allowlist.PeerRules(r.cfg.Cluster), mxRules, allowlist.SenderRules(r.allowlist.Set))
	if err := r.table.SetNever(rules, time.Unix(0, 0)); err != nil { // the rules apply to every log line
		r.printNote(err.Error())
	}
}

// scoreEvent passes one event to the engine.
func (r *replay) scoreEvent(e *maillog.Event) {
	at := e.Time
	if at.IsZero() {
		at = r.now
	}
	if r.firstEventAt.IsZero() {
		r.firstEventAt = at
		r.history.SetInstallTime(at)
	}
	r.clock.Now = at
	if at.After(r.now) {
		if at.Unix()/60 != r.now.Unix()/60 {
			r.step(engine.Tick{})
		}
		if at.Unix()/86400 != r.now.Unix()/86400 { // less often than in the agent, because it scans all tables
			r.history.Expire(at)
		}
		r.now = at
	}
	preventedBy := r.blockOf(e, at)
	if preventedBy != nil && r.isInTrial(preventedBy, e, at) {
		preventedBy = nil
	}
	r.countUsage(e, preventedBy, at)
	if e.Kind == maillog.AuthFailure && isInternal(e.Source) {
		r.countProxyFailures(e)
	}
	if preventedBy != nil {
		r.recentBlock = preventedBy
		r.step(engine.PreventedEvent{Event: e})
	} else {
		r.step(engine.Event{Event: e})
	}
	if r.effects.ConfirmRejection && r.opts.trustDNSBLs && len(r.cfg.DNS.Lists) > 0 {
		r.step(engine.ConfirmedRejections{Client: e.Source, Count: e.Count})
	}
	r.dnsblRejects.Observe(e, at)
	if e.Kind == maillog.DNSBLReject && r.dnsblRejects != nil {
		if x, ok := r.dnsblRejects.NextAssumedRejection(); ok {
			r.handleRejectedClient(x)
		}
	}
}

// step passes an input to the engine and carries out its effects.
func (r *replay) step(in engine.Input) {
	r.engine.Step(&r.clock, in, &r.effects)
	r.notices = append(r.notices, r.effects.Notices...)
	r.recordTrialEffects()
	for i := range r.effects.Decisions {
		if d := &r.effects.Decisions[i]; d.Gate == nil {
			r.recordBlock(d)
		} else {
			r.recordExemption(d)
		}
	}
	for _, q := range r.effects.PTRQueries {
		if !r.allowlist.isResolved {
			r.installExemptions(r.resolveAllowlist())
		}
		if r.allowlist.NeedsReverseDNS() && q.Prefix.Bits() < r.sourcePrefix(q.Client).Bits() {
			r.lookUpNameNow(q.Client)
		}
		r.step(engine.PTRResult(q))
	}
}

// handleRejectedClient handles a client for which the agent would now query the MTA's DNSBL. A DNSBL cannot be queried
// about the past, so the client is only counted unless --trust-lists is given.
func (r *replay) handleRejectedClient(x mtareject.Rejection) {
	now := r.clock.Now
	if r.opts.trustDNSBLs {
		if n := dnsbl.ListNumber(x.List); !slices.Contains(r.trustedLists, n) {
			r.trustedLists = append(r.trustedLists, n)
			r.table.SetRejectingLists(r.trustedLists, now)
		}
		r.step(engine.RejectedClient(x))
		return
	}
	if r.history.Activity(x.Source, now).IsKnown() || r.table.Decide(r.sourcePrefix(x.Source), now).Never != nil {
		return
	}
	if r.unconfirmedDNSBLClients[x.Description] == nil {
		r.unconfirmedDNSBLClients[x.Description] = map[netip.Addr]bool{}
	}
	r.unconfirmedDNSBLClients[x.Description][x.Source] = true
}

func (r *replay) recordBlock(d *engine.Decision) {
	v := &d.Verdict
	at := r.clock.Now.UTC()
	b := &simulatedBlock{
		Prefix:    v.Prefix,
		Cause:     v.Cause,
		Scope:     v.Scope,
		BlockedAt: at,
		// With very many sources, the history may have evicted the time of the first offence.
		FirstOffence: cmp.Or(v.Evidence.First, at).UTC(),
		Until:        v.Until.UTC(),
		Evidence:     v.Evidence.Describe(),
		Rules:        v.Evidence.Reason(),
		source:       d.Client,
		isNetwork:    v.Prefix != v.Source,
	}
	b.SecondsToBlock = max(0, at.Sub(b.FirstOffence).Seconds())
	r.estimateUsage(d.Client, &v.Evidence)
	r.blocks = append(r.blocks, b)
	r.indexBlock(b)
}

func (r *replay) recordExemption(d *engine.Decision) {
	v := &d.Verdict
	x := r.exemptSources[v.Prefix]
	if x == nil {
		x = &exemptSource{
			Source:     v.Prefix,
			Gate:       d.Gate.Name,
			Rule:       d.Reason,
			Cause:      v.Cause,
			ExemptedAt: r.clock.Now.UTC(),
			Evidence:   v.Evidence.Describe(),
		}
		r.exemptSources[v.Prefix] = x
	}
	if x.failedLogins == 0 && v.Cause == block.AuthBrute && v.Prefix == v.Source && isInternal(d.Client) {
		x.failedLogins = max(1, int(v.Evidence.Counts[maillog.AuthFailure]))
	}
}
