package replay

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// This file sets up the exemption checks of a replay. Checks that need no DNS run on each verdict immediately. Checks
// that need DNS run after the last log line, so that a replay does not wait at each verdict and its result does not
// depend on DNS latency.

// initPolicy collects the never-block rules that need no DNS lookup and creates the policy with its exemption checks.
func (r *replay) initPolicy() error {
	rules, notes := allowlist.BaseRules(r.cfg, r.cfg.Allow, r.opts.myNetworks)
	for _, n := range notes {
		r.printNote(n)
	}
	r.neverBlockRules = append(rules, allowlist.PeerRules(r.cfg.Cluster)...)
	r.allowedSenders = dnsallow.New(dnsallow.Options{Senders: r.cfg.DNSAllows, Resolver: r.opts.resolver, Log: slog.New(slog.DiscardHandler)})
	own := allowlist.OwnAddrs(r.neverBlockRules)
	r.policy = &policy.Policy{Table: r.table, Scorer: r.scorer, Gates: policy.Gates(
		nil, // no DNSBL or DNSWL check: current listings may differ from those at the time of the log
		policy.ProtectOwnNetwork(func(p netip.Prefix) bool { return slices.ContainsFunc(own, p.Contains) }, r.sourcePrefix),
		policy.ExemptSharedSources(r.scorer),
		nil, // no FCrDNS check: applyDNSExemptions looks up the names later
		policy.ExemptDNSAllowlisted(r.allowedSenders.Covers),
	)}
	return r.setNeverBlock(nil)
}

// setNeverBlock installs the never-block rules in the block table. Their start time is the Unix epoch, so that they
// apply to every log line.
func (r *replay) setNeverBlock(mxs []block.Never) error {
	return r.table.SetNever(slices.Concat(r.neverBlockRules, mxs, allowlist.SenderRules(r.allowedSenders)), time.Unix(0, 0))
}

func newExemptSource(o *policy.Outcome, p netip.Prefix, cause block.Cause, at time.Time, evidence string) *exemptSource {
	s := &exemptSource{Source: p, Gate: o.Gate, Rule: o.ExemptReason, Cause: cause, ExemptedAt: at.UTC(), Evidence: evidence}
	if o.Err != nil {
		s.Gate, s.Rule = "table", o.Err.Error()
	}
	return s
}

// These labels are attached to a block if the corresponding DNS lookup was skipped or failed. They appear in JSON, so
// they must not change.
const (
	missingPTRLookup = "reverse name"
	missingSPFLookup = "networks of allowed senders"
	missingMXLookup  = "MXs of our own domains"
)

// lookupDisplayNames holds the name under which the table shows each missing lookup.
var lookupDisplayNames = map[string]string{missingPTRLookup: "PTR", missingSPFLookup: "SPF", missingMXLookup: "MX"}

// applyDNSExemptions makes DNS lookups for the sources that would be blocked, and removes the blocks of those that the
// results exempt. All given replays share the lookups. Without a resolver, it only records which lookups were skipped.
func applyDNSExemptions(ctx context.Context, dns *resolve.Resolver, all ...*replay) {
	withBlocks := slices.DeleteFunc(slices.Clone(all), func(r *replay) bool { return len(r.blocks) == 0 })
	if len(withBlocks) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dnsTimeout)
	defer cancel()
	for _, r := range withBlocks {
		// If Postfix cannot be queried for its local domains, only the domains in mxshield's config are used.
		r.ownDomains, _, _ = allowlist.LocalDomains(ctx, r.opts.mailServer, r.cfg.OwnDomains)
	}
	a := lookupAll(ctx, dns, withBlocks)
	for _, r := range withBlocks {
		r.applyDNSResults(a)
	}
}

// applyDNSResults checks the blocks again, using the exemptions that depend on DNS results.
func (r *replay) applyDNSResults(a *dnsResults) {
	rules, mxs := allowlist.MXRules(a.mxAddrsOf(r.ownDomains))
	if err := r.setNeverBlock(rules); err != nil {
		r.printNote(err.Error())
	}
	// A new scorer is used only to exempt the site's own MX hosts. It needs no log events, because the exemptions that
	// depend on them were already applied during scoring.
	scorer := score.New(score.Config{MaxSources: 64, IPv6Prefix: r.cfg.Block.IPv6Prefix})
	scorer.SetOwnMX(mxs)
	again := policy.Policy{Table: r.table, Scorer: scorer,
		Gates: policy.Gates(nil, nil, policy.ExemptSharedSources(scorer), nil, policy.ExemptDNSAllowlisted(r.allowedSenders.Covers))}
	known, unknown := r.missingLookups(a)
	r.blocks = slices.DeleteFunc(r.blocks, func(b *simulatedBlock) bool {
		v := score.Verdict{Prefix: b.Prefix, Source: b.Prefix, Cause: b.Cause, Scope: b.Scope, Since: b.BlockedAt, Until: b.Until}
		c := policy.Case{Verdict: &v, Now: b.BlockedAt}
		b.MissingLookups = known
		// A network block is not lifted because one host in the network has an allowlisted name. The next offending
		// host in that network would trigger the block again.
		if !b.isNetwork {
			c.Source = b.source
			if n, ok := a.names[b.source]; ok && n.State != resolve.StateTemporary {
				r.allowedSenders.ObserveNames(b.source, &n)
			} else {
				b.MissingLookups = unknown
			}
		}
		o := again.Evaluate(&c)
		if o.Gate == "" {
			return false
		}
		if r.exemptSources[b.Prefix] == nil {
			r.exemptSources[b.Prefix] = newExemptSource(&o, b.Prefix, b.Cause, b.BlockedAt, b.Evidence)
		}
		return true
	})
}

// missingLookups returns the labels of the DNS lookups that failed or were skipped. The known result applies to sources
// whose reverse DNS name was resolved, and unknown to sources whose name was not.
func (r *replay) missingLookups(a *dnsResults) (known, unknown []string) {
	if slices.Contains(a.incompleteReplays, r) {
		known = append(known, missingSPFLookup)
	}
	if len(r.ownDomains) > 0 && !a.mxLookupsComplete {
		known = append(known, missingMXLookup)
	}
	if r.allowedSenders.NeedsReverseDNS() {
		return known, append([]string{missingPTRLookup}, known...)
	}
	return known, known
}
