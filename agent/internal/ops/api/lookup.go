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
)

// tellTime is how long lookup waits at most until the table has a new allow.
const tellTime = time.Second

// Lookup answers `lookup`: the table's decision, and what the DNS lists and the DNS say about an address now.
func (d *Server) Lookup(ctx context.Context, a netip.Addr) (control.Lookup, error) {
	p := netip.PrefixFrom(a, a.BitLen())
	l := control.Lookup{Address: a, Node: d.Core.Node, Now: time.Now().UTC(), Lists: []control.ListAnswer{}, Threshold: d.Core.Config.Block.Threshold}
	named, news := make(chan struct{}), false
	go func() {
		defer close(named)
		names := d.Core.Resolver.FCrDNS(ctx, a)
		_, news = d.Core.Names.Learn(a, &names)
		l.RDNS = names.State.String()
		for _, n := range names.Claimed {
			l.Names = append(l.Names, control.Name{Name: n, Verified: slices.Contains(names.Verified, n)})
		}
	}()
	scored := make(chan struct{})
	go func() {
		defer close(scored)
		l.AbuseIPDB = d.Core.Reporter.Score(ctx, a)
	}()
	if d.Core.Lists.Engine != nil {
		for _, r := range d.Core.Lists.Engine.Report(ctx, a) {
			l.Lists = append(l.Lists, policy.ListAnswer(r))
			l.Sum += r.Points
		}
	}
	if d.Core.Refusals != nil {
		for _, r := range d.Core.Refusals.Report(ctx, a) {
			l.Lists = append(l.Lists, policy.ListAnswer(r))
		}
	}
	<-named
	<-scored
	// If the lookup has just shown that the address is allowed, wait until the housekeeper has added the allow to the table.
	// Then the answer shows it.
	for end := time.Now().Add(tellTime); news && d.Core.Table.Decide(p, time.Now()).Never == nil && time.Now().Before(end) && ctx.Err() == nil; {
		time.Sleep(10 * time.Millisecond)
	}
	w, err := d.Why(p)
	if err != nil {
		return control.Lookup{}, err
	}
	l.Decision, l.Words, l.Warnings, l.Owner = w.Decision, w.Words, w.Warnings, w.Owner
	switch {
	case !d.Core.Lists.Listed() && len(l.Lists) == 0:
		l.Warnings = append(l.Warnings, "no DNS list was asked: the config names none (dns.lists), and no log line says that the mail server refuses by one")
	case len(l.Lists) == 0:
		l.Warnings = append(l.Warnings, "no DNS list can know this address, so none was asked")
	}
	if rule, ok := d.Core.Names.Allowed(a); ok {
		l.Allowed = rule
	}
	if n := l.Decision.Never; n != nil && (l.Allowed == "" || l.Decision.Rule != block.RuleSender) {
		l.Allowed = fmt.Sprintf("%s (%s)", n.Rule, n.Prefix)
	}
	return l, nil
}
