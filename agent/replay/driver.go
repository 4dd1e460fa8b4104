package replay

import (
	"cmp"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file drives the decision engine with the events and the time of the logs.
//
// The engine is the same as in the live agent. It reads no clock and does no I/O. Each call of its Step method takes
// one input, such as an event or the tick of a minute, and returns effects: blocks, exemptions, notices and DNS
// queries. The agent carries them out. A replay records them for its report, and passes the results of queries back as
// further inputs.

// maxSources is the number of sources that the history tracks at a time, which takes 36 MB. The live agent tracks more.
// Evicting an offender loses little, because its score has decayed by the time that many other sources have been
// active. Offenders do not evict sources with credit.
const maxSources = 400_000

// initEngine creates the engine with an empty history.
func (r *replay) initEngine() {
	scoring := engine.Scoring(r.cfg.Scoring, r.table, 0) // with a fixed seed
	scoring.MaxSources = maxSources
	scoring.Blocked = func(p netip.Prefix, scope block.Scope, now time.Time) bool {
		// Most calls concern the block that was made or hit last, so check it first to save a table lookup.
		b := r.recentBlock
		isSameBlock := b != nil && b.Prefix == p && b.Scope >= scope
		if isSameBlock && b.isInForce(now) {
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
		Senders: r.cfg.DNSAllows,
		Resolver: allowlist.EntryResolver{
			Resolver: r.opts.resolver,
			Domains:  func() []string { return r.allowlist.domains },
		},
		Log: slog.New(slog.DiscardHandler),
	})
	r.logins = accounts.New(r.cfg.Privacy.Retention)
	r.engine = engine.New(engine.Options{
		Scoring:     r.cfg.Scoring,
		GivesTrials: r.cfg.GivesTrials(),
		Clustered:   r.cfg.Cluster != nil,
		Node:        nodeName,
		Table:       r.table,
		History:     r.history,
		Logins:      r.logins,
		Trials:      trials.New(1), // at normal speed
		Allowlist:   &r.allowlist,
	})

	r.dnsblRejects = mtareject.New(mtareject.Options{
		Rule:             r.cfg.RejectionRule(),
		OnlyNamed:        !r.cfg.DNS.DetectLists,
		Named:            dnslist.NewEngine(dnslist.Options{Lists: r.cfg.DNS.Lists}),
		OnEnforcedChange: func([]string) {},
		Now:              func() time.Time { return r.clock.Now },
	})
	r.dnsblRejects.ApplySettings(r.opts.dnsbls)

	// Unless the config gives them points, these frequent events matter only for clients with an offence.
	for _, k := range []maillog.Kind{maillog.Connect, maillog.Disconnect, maillog.Other} {
		r.skipKinds[k] = !r.engine.IsOffence(k)
	}

	rules, notes := allowlist.BaseRules(r.cfg.Allow, r.opts.trusted, r.cfg.DNS.Resolvers, r.cfg.Block.IncludePrivate)
	r.baseRules = rules
	for _, note := range notes {
		r.notef("%s", note)
	}
	r.installExemptions(nil)
}

// installExemptions gives the engine the never-block rules that the agent would have on this host. mxAddrs has the
// addresses of the local domains' MX hosts, and is nil until they have been looked up.
func (r *replay) installExemptions(mxAddrs map[string][]netip.Addr) {
	mxRules, mxs := allowlist.MXRules(mxAddrs)
	r.step(engine.OwnAddrs{Host: allowlist.OwnAddrs(r.baseRules), MX: mxs})

	peerRules := allowlist.PeerRules(r.cfg.Cluster)
	senderRules := allowlist.SenderRules(r.allowlist.Set)
	nat64Rules := allowlist.NAT64Rules(r.allowlist.nat64)
	rules := slices.Concat(r.baseRules, peerRules, mxRules, nat64Rules, senderRules)
	if err := r.table.SetNever(rules, time.Unix(0, 0)); err != nil { // the rules apply to every log line
		r.notef("%v", err)
	}
}

// latestEventTime leaves room for the longest block before 2106, when the 32-bit times of the block table end.
var latestEventTime = time.Date(2100, 12, 31, 23, 59, 59, 0, time.UTC)

// scoreEvent passes one event to the engine.
func (r *replay) scoreEvent(e *maillog.Event) {
	at := e.Time
	if at.IsZero() {
		at = r.now
	}
	if at.After(latestEventTime) {
		r.tooLateCount++
		return
	}
	r.setClock(at)

	// The log also shows what a client did after it would have been blocked. Such an event would not have happened,
	// unless the client was admitted for a trial (trials.go) or had already sent the command (batches.go).
	preventedBy := r.blockOf(e, at)
	if preventedBy != nil && r.reachesServer(preventedBy, e, at) {
		preventedBy = nil
	}
	r.followBatch(e, preventedBy != nil, at)
	r.countUsage(e, preventedBy, at)
	r.loginNames.Observe(e)

	if preventedBy != nil {
		r.recentBlock = preventedBy
		r.step(engine.PreventedEvent{Event: e})
	} else {
		r.step(engine.Event{Event: e})
		r.countOffence(e, at)
	}
	r.reviewNames(e)

	// The agent also learns from the log which DNSBLs the mail server uses, and queries them about rejected clients.
	r.dnsblRejects.Observe(e, at)
	if rejection, ok := r.dnsblRejects.NextAssumedRejection(); ok {
		r.handleRejectedClient(rejection)
	}
}

// setClock sets the engine's clock to the time of an event, and does the periodic work that has become due.
func (r *replay) setClock(at time.Time) {
	if r.firstEventAt.IsZero() {
		r.firstEventAt = at
		r.history.SetInstallTime(at)
	}

	const minute, day = 60, 24 * 60 * 60 // in seconds
	if at.Unix()/minute != r.clock.Now.Unix()/minute {
		r.explainOffenders()
	}
	r.clock.Now = at
	if !at.After(r.now) { // r.now never goes back, even if the lines are out of order
		return
	}

	if at.Unix()/minute != r.now.Unix()/minute {
		r.step(engine.Tick{})
	}
	if at.Unix()/day != r.now.Unix()/day { // less often than in the agent, because it scans all tables
		r.history.Expire(at)
	}
	r.now = at
}

// step passes an input to the engine and carries out its effects. They remain in r.effects until the next step.
func (r *replay) step(in engine.Input) {
	r.resolveBeforeAllowance(in)
	r.engine.Step(&r.clock, in, &r.effects)
	r.notices = append(r.notices, r.effects.Notices...)
	r.recordHiddenAttack()
	r.recordTrialEffects()
	r.recordSanctions()

	for i := range r.effects.Decisions {
		decision := &r.effects.Decisions[i]
		if decision.Gate == nil { // Gate is the check that has exempted the source
			r.recordBlock(decision)
		} else {
			r.recordExemption(decision)
		}
	}

	// The engine holds a verdict until the client's name has been looked up. The replay usually releases it at once,
	// and checks the name after the last line; see dns.go.
	changes := r.effects.Trials
	for _, query := range r.effects.PTRQueries {
		if !r.allowlist.isResolved {
			r.installExemptions(r.resolveAllowlist())
		}
		isNetwork := query.Prefix.Bits() < r.sourcePrefix(query.Client).Bits()
		result := engine.PTRResult{PTRQuery: query}
		if query.IsForAllowance() || isNetwork && r.allowlist.NeedsReverseDNS() {
			result.State = r.lookUpNameNow(query.Client)
		}
		r.step(result)
		r.effects.Trials = changes // attempt needs those of its own step
	}
}

// handleRejectedClient handles a client for which the agent would now query the MTA's DNSBL. A DNSBL cannot be queried
// about the past, so the client is only counted unless --trust-lists is given.
func (r *replay) handleRejectedClient(rejection mtareject.Rejection) {
	now := r.clock.Now
	if r.opts.trustDNSBLs {
		if listNumber := dnsbl.ListNumber(rejection.List); !slices.Contains(r.trustedLists, listNumber) {
			r.trustedLists = append(r.trustedLists, listNumber)
			r.table.SetRejectingLists(r.trustedLists, now)
		}
		r.step(engine.RejectedClient(rejection))
		return
	}

	// The agent would not block a known or allowlisted client for a listing.
	source := r.sourcePrefix(rejection.Source)
	if r.history.Activity(rejection.Source, now).IsKnown() || r.table.Decide(source, now).Never != nil {
		return
	}

	list := rejection.Description
	if r.unconfirmedDNSBLClients[list] == nil {
		r.unconfirmedDNSBLClients[list] = map[netip.Addr]bool{}
	}
	r.unconfirmedDNSBLClients[list][rejection.Source] = true
}

// recordBlock adds a block that the engine has made to the results.
func (r *replay) recordBlock(decision *engine.Decision) {
	verdict := &decision.Verdict
	at := r.clock.Now.UTC()
	b := &simulatedBlock{
		Prefix:    verdict.Prefix,
		Cause:     verdict.Cause,
		Scope:     verdict.Scope,
		BlockedAt: at,
		// With very many sources, the history may have evicted the time of the first offence.
		FirstOffence: cmp.Or(verdict.Evidence.First, at).UTC(),
		Until:        verdict.Until.UTC(),
		Evidence:     verdict.Evidence.Describe(),
		Rules:        verdict.Evidence.Reason(),
		reason:       describeReason(verdict.Evidence),
		source:       decision.Client,
		isNetwork:    verdict.Prefix != verdict.Source,
		isStorm:      verdict.Evidence.Storms > 0,
		isFirewalled: verdict.Evidence.IsFirewalled,
	}
	if verdict.Evidence.ChangesFirewall() {
		b.Until = decision.Result.Entry.Until.UTC() // the block that it continues may last longer
		b.Scope = decision.Result.Entry.Scope
	}
	b.SecondsToBlock = max(0, at.Sub(b.FirstOffence).Seconds())

	r.estimateUsage(decision.Client, &verdict.Evidence)
	r.startReview(decision.Client)
	r.blocks = append(r.blocks, b)
	r.indexBlock(b)
	b.isContinuation = verdict.Evidence.ChangesFirewall() && b.previous != nil && b.previous.isInForce(at)
}

// recordExemption adds a source that an exemption has saved from a block to the results, unless it is there already.
func (r *replay) recordExemption(decision *engine.Decision) {
	verdict := &decision.Verdict
	if r.exemptSources[verdict.Prefix] == nil {
		r.exemptSources[verdict.Prefix] = &exemptSource{
			Source:     verdict.Prefix,
			Gate:       decision.Gate.Name,
			Rule:       decision.Reason,
			Cause:      verdict.Cause,
			ExemptedAt: r.clock.Now.UTC(),
			Evidence:   verdict.Evidence.Describe(),
			reason:     describeReason(verdict.Evidence),
		}
	}
}
