package api

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/evidence"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// allowlistUpdateTimeout is how long Lookup waits for a new allowlist entry to reach the blocklist.
const allowlistUpdateTimeout = time.Second

// Lookup serves `mxshieldctl lookup`. It returns the blocklist decision together with fresh DNSBL and reverse DNS
// results for the address.
func (h *Explainer) Lookup(ctx context.Context, a netip.Addr) (control.Lookup, error) {
	p := netip.PrefixFrom(a, a.BitLen())
	l := control.Lookup{
		Address:   a,
		Node:      h.opts.Node,
		Now:       time.Now().UTC(),
		Lists:     []control.ListAnswer{},
		Threshold: h.opts.Block.Threshold,
	}
	var lookups task.Group
	newlyAllowed := false
	lookups.Go(func() {
		names := h.opts.Resolver.FCrDNS(ctx, a)
		_, newlyAllowed = h.opts.Names.ObservePTRNames(a, &names)
		l.RDNS = names.State.String()
		for _, n := range names.Claimed {
			l.Names = append(l.Names, control.Name{Name: n, Verified: slices.Contains(names.Verified, n)})
		}
	})
	lookups.Go(func() { l.AbuseIPDB = h.opts.Reporter.LookupScore(ctx, a) })
	if h.opts.Lists.Engine() != nil {
		for _, r := range h.opts.Lists.Engine().Report(ctx, a) {
			l.Lists = append(l.Lists, evidence.ListAnswer(r))
			l.Sum += r.Points
		}
	}
	for _, r := range h.opts.MTARejects.Report(ctx, a) {
		l.Lists = append(l.Lists, evidence.ListAnswer(r))
	}
	lookups.Wait()
	// If the reverse lookup has just matched an allowlist entry, wait until the maintenance loop has added it to the
	// blocklist, so that the response reflects it.
	for end := time.Now().Add(allowlistUpdateTimeout); newlyAllowed && h.opts.Table.Decide(p, time.Now()).Never == nil && time.Now().Before(end) && ctx.Err() == nil; {
		time.Sleep(10 * time.Millisecond)
	}
	w, err := h.Why(p)
	if err != nil {
		return control.Lookup{}, err
	}
	l.Decision = w.Decision
	l.Words = w.Words
	l.Warnings = w.Warnings
	l.Owner = w.Owner
	switch {
	case !h.opts.Lists.HasLists() && len(l.Lists) == 0:
		l.Warnings = append(l.Warnings, "no DNSBL was queried: dns.lists is empty, and the mail log shows no DNSBL rejections")
	case len(l.Lists) == 0:
		l.Warnings = append(l.Warnings, "no DNSBL was queried: none of them covers this IP address")
	}
	if rule, ok := h.opts.Names.Covers(a); ok {
		l.Allowed = rule
	}
	if n := l.Decision.Never; n != nil && (l.Allowed == "" || l.Decision.Rule != block.RuleSender) {
		l.Allowed = fmt.Sprintf("%s (%s)", n.Rule, n.Prefix)
	}
	return l, nil
}
