package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// This file warns the operator of the attacks that are let through on purpose.

// maxGatewayWarnings limits the gateways in Notices to those that were let through last.
const maxGatewayWarnings = 16

// warnOfGateway records that a client beyond its allowance is let through. The warning lasts for a day after its last
// such miss.
func (e *Engine) warnOfGateway(a netip.Addr, l *allowance.Ledger) {
	source := e.sourceOf(a)
	if !l.HasWarning() {
		e.out.Notices = append(e.out.Notices, score.GatewayNotice(source, e.at.Now))
		e.opts.Trials.Allowances.Touch(source, e.at.Trusted())
	}
	l.WarnedAt = l.LastMiss.At
	*e.gateways.Touch(source, maxGatewayWarnings) = a
}

// GatewayWarning returns the warning that a client is let through as a gateway, if there is one.
func (e *Engine) GatewayWarning(a netip.Addr, now time.Time) (score.Notice, bool) {
	counts, ok := e.AllowanceOf(a, now)
	if !ok || !counts.HasWarning() || e.hasOperatorDecided(a, now) {
		return score.Notice{}, false
	}
	return score.GatewayNotice(e.sourceOf(a), time.Unix(counts.WarnedAt, 0)), true
}

// ReviewGateway adds to the review of a client whether the site's mail may come through it.
func (e *Engine) ReviewGateway(review *score.Review, a netip.Addr, now time.Time) {
	_, review.MayBeGateway = e.GatewayWarning(a, now)
	if _, decision := e.AllowanceDecision(a, now); decision.Outcome == allowance.LimitedNoUsualMail {
		review.IsIncomplete = true
	}
}

// hasOperatorDecided reports whether an address is allowlisted, or blocked manually.
func (e *Engine) hasOperatorDecided(a netip.Addr, now time.Time) bool {
	by := e.opts.Table.Decide(singleAddress(a), now).By
	return by != nil && by.Cause == block.Manual || e.cannotBeBlocked(a, now)
}

// Notices returns the current warnings for the operator, with at most one for each client.
func (e *Engine) Notices(now time.Time) []score.Notice {
	var gateways []netip.Addr
	e.mu.Lock()
	for _, a := range e.gateways.All() {
		gateways = append(gateways, *a)
	}
	e.mu.Unlock()

	list := slices.DeleteFunc(e.opts.History.Notices(now), func(n score.Notice) bool {
		return n.ExemptSource.IsValid() && e.hasOperatorDecided(n.ExemptSource.Addr(), now)
	})
	for _, a := range gateways {
		warning, ok := e.GatewayWarning(a, now)
		if ok || e.hasOperatorDecided(a, now) {
			list = slices.DeleteFunc(list, func(n score.Notice) bool { return n.ExemptSource.Contains(a) })
		}
		if ok {
			list = append(list, warning)
		}
	}
	return list
}
