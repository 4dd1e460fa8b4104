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

// This file creates the gates for a replay. The gates that do not need the DNS check each verdict at once. The others are asked
// after the last line, in spareByDNS. So replay does not wait for the DNS at each verdict, and the result does not depend on
// how fast the DNS is.

// openGates collects the rules about who is never blocked that are known without the DNS, and creates the gates.
func (r *replay) openGates() error {
	rules, notes := allowlist.RulesOf(r.cfg, r.cfg.Allow, r.opts.nets)
	for _, n := range notes {
		r.note(n)
	}
	r.rules = append(rules, allowlist.RulesOfPeers(r.cfg.Cluster)...)
	r.senders = dnsallow.New(dnsallow.Options{Senders: r.cfg.Senders, Resolver: r.opts.dns, Log: slog.New(slog.DiscardHandler)})
	own := allowlist.OwnAmong(r.rules)
	r.judges = &policy.Policy{Table: r.table, Score: r.scorer, Gates: policy.Gates(
		nil, // DNS lists know today's sources, not those of the log
		policy.SpareNeighbours(func(p netip.Prefix) bool { return slices.ContainsFunc(own, p.Contains) }, r.prefix),
		policy.SpareOthers(r.scorer),
		nil, // spareByDNS asks for the names later
		policy.SpareNames(r.senders.Covers),
	)}
	return r.setNever(nil)
}

// setNever passes the never-block rules to the table. They count from 1970 on, which is before any line.
func (r *replay) setNever(mxs []block.Never) error {
	return r.table.SetNever(slices.Concat(r.rules, mxs, allowlist.RulesOfSenders(r.senders)), time.Unix(0, 0))
}

func sparedOf(o *policy.Outcome, p netip.Prefix, cause block.Cause, at time.Time, evidence string) *replaySpared {
	s := &replaySpared{Source: p, Gate: o.Gate, By: o.Spared, Cause: cause, At: at.UTC(), Evidence: evidence}
	if o.Err != nil {
		s.Gate, s.By = "table", o.Err.Error()
	}
	return s
}

// What only the DNS can tell. These words are added to a block if the DNS was not asked, or did not answer.
const (
	unaskedName   = "reverse name"
	unaskedRanges = "networks of allowed senders"
	unaskedMX     = "MXs of our own domains"
)

// spareByDNS asks the DNS about the sources that would be blocked, and removes the blocks that the live agent would not make
// with these answers. For several replays of the same files, each lookup is made once. Without a resolver it only notes what
// was not asked.
func spareByDNS(ctx context.Context, dns *resolve.Resolver, all ...*replay) {
	accused := slices.DeleteFunc(slices.Clone(all), func(r *replay) bool { return len(r.blocks) == 0 })
	if len(accused) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, replayPatience)
	defer cancel()
	for _, r := range accused {
		r.domains, _, _ = allowlist.Domains(ctx, r.cfg.OwnDomains) // where Postfix does not tell its own, those of the config count
	}
	a := askFor(ctx, dns, accused)
	for _, r := range accused {
		r.applyAnswers(a)
	}
}

// applyAnswers passes the blocks again through the gates that depend on the answers.
func (r *replay) applyAnswers(a *replayAnswers) {
	rules, mxs := allowlist.RulesOfMXs(a.mxsAmong(r.domains))
	if err := r.setNever(rules); err != nil {
		r.note(err.Error())
	}
	// This score knows our own MXs and nothing else. The first pass has already used what the log says about others.
	scorer := score.New(score.Config{Sources: 64, IPv6Prefix: r.cfg.Block.IPv6Prefix})
	scorer.SetOwnMX(mxs)
	again := policy.Policy{Table: r.table, Score: scorer,
		Gates: policy.Gates(nil, nil, policy.SpareOthers(scorer), nil, policy.SpareNames(r.senders.Covers))}
	known, unknown := r.unasked(a)
	r.blocks = slices.DeleteFunc(r.blocks, func(b *replayBlock) bool {
		v := score.Verdict{Prefix: b.Prefix, Source: b.Prefix, Cause: b.Cause, Scope: b.Scope, Since: b.At, Until: b.Until}
		c := policy.Case{Verdict: &v, Now: b.At}
		b.Unasked = known
		// If a whole network is blocked, the name of one host in it does not spare the network: the next host that offends
		// there would get it blocked.
		if !b.wide {
			c.Source = b.source
			if n, ok := a.names[b.source]; ok && n.State != resolve.StateTemporary {
				r.senders.Learn(b.source, &n)
			} else {
				b.Unasked = unknown
			}
		}
		o := again.Enter(&c)
		if o.Gate == "" {
			return false
		}
		if r.spared[b.Prefix] == nil {
			r.spared[b.Prefix] = sparedOf(&o, b.Prefix, b.Cause, b.At, b.Evidence)
		}
		return true
	})
}

// unasked returns what the DNS did not answer: for sources whose name is known, and for the others.
func (r *replay) unasked(a *replayAnswers) (known, unknown []string) {
	if slices.Contains(a.unsure, r) {
		known = append(known, unaskedRanges)
	}
	if len(r.domains) > 0 && !a.allMXs {
		known = append(known, unaskedMX)
	}
	if r.senders.ByName() {
		return known, append([]string{unaskedName}, known...)
	}
	return known, known
}
