package api

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// tellTime is how long lookup waits at most until the table has a new allow.
const tellTime = time.Second

// Lookup answers `lookup`: the table's decision, and what the DNS lists and the DNS say about an address now.
func (h *Explainer) Lookup(ctx context.Context, a netip.Addr) (control.Lookup, error) {
	p := netip.PrefixFrom(a, a.BitLen())
	l := control.Lookup{Address: a, Node: h.o.Node, Now: time.Now().UTC(), Lists: []control.ListAnswer{}, Threshold: h.o.Config.Block.Threshold}
	var lookups task.Group
	news := false
	lookups.Go(func() {
		names := h.o.Resolver.FCrDNS(ctx, a)
		_, news = h.o.Names.Learn(a, &names)
		l.RDNS = names.State.String()
		for _, n := range names.Claimed {
			l.Names = append(l.Names, control.Name{Name: n, Verified: slices.Contains(names.Verified, n)})
		}
	})
	lookups.Go(func() { l.AbuseIPDB = h.o.Reporter.Score(ctx, a) })
	if h.o.Lists.Engine() != nil {
		for _, r := range h.o.Lists.Engine().Report(ctx, a) {
			l.Lists = append(l.Lists, policy.ListAnswer(r))
			l.Sum += r.Points
		}
	}
	if h.o.MTARejects != nil {
		for _, r := range h.o.MTARejects.Report(ctx, a) {
			l.Lists = append(l.Lists, policy.ListAnswer(r))
		}
	}
	lookups.Wait()
	// If the lookup has just shown that the address is allowed, wait until the maintenance loop has added the allow to the table.
	// Then the answer shows it.
	for end := time.Now().Add(tellTime); news && h.o.Table.Decide(p, time.Now()).Never == nil && time.Now().Before(end) && ctx.Err() == nil; {
		time.Sleep(10 * time.Millisecond)
	}
	w, err := h.Why(p)
	if err != nil {
		return control.Lookup{}, err
	}
	l.Decision, l.Words, l.Warnings, l.Owner = w.Decision, w.Words, w.Warnings, w.Owner
	switch {
	case !h.o.Lists.Listed() && len(l.Lists) == 0:
		l.Warnings = append(l.Warnings, "no DNS list was asked: the config names none (dns.lists), and no log line says that the mail server refuses by one")
	case len(l.Lists) == 0:
		l.Warnings = append(l.Warnings, "no DNS list can know this address, so none was asked")
	}
	if rule, ok := h.o.Names.Allowed(a); ok {
		l.Allowed = rule
	}
	if n := l.Decision.Never; n != nil && (l.Allowed == "" || l.Decision.Rule != block.RuleSender) {
		l.Allowed = fmt.Sprintf("%s (%s)", n.Rule, n.Prefix)
	}
	return l, nil
}
