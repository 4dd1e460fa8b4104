package engine

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/allowance"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
)

// This file decides what happens to a client beyond its allowance: it is let through as a gateway, blocked, or
// firewalled. A firewall waits for a lookup, for the rest of a message and for the site's other mail, so the decision
// is reviewed until it is final.

// enforceAllowance acts on a client's ledger, and reports whether its last miss ends its daily trial.
func (e *Engine) enforceAllowance(a netip.Addr, l *allowance.Ledger) (endsTrial bool) {
	e.reviews.Delete(e.sourceOf(a))
	isBlocked := e.isBlockedOnMX(a)
	if isBlocked { // after a lift, only a new miss may block it again
		l.LastMiss.IsUndecided = false
	}

	if isBlocked && e.reviewFirewall(a, l) {
		return false
	}
	if !l.IsExceeded() || !isBlocked && !l.LastMiss.IsUndecided {
		return false
	}
	if !l.HasMostlyMisses() {
		return true
	}

	if l.IsFrozen() && l.MayBeFirewalled() { // a login or an older peer has lifted its firewall
		e.firewall(a, l)
		return false
	}

	var name nameResult
	if !l.Has(allowance.VerifiedName) {
		e.scheduleReview(a)
		name = e.lookUpName(a, l)
		if name == namePending {
			return false
		}
	}
	isBot := l.MayBeFirewalled() && name == nameMissing
	if !isBot && !l.IsUsedUp() {
		return false
	}

	return e.applySanction(a, l, isBot, isBlocked)
}

// applySanction is the rest of enforceAllowance, once it is known whether the client may be firewalled.
func (e *Engine) applySanction(a netip.Addr, l *allowance.Ledger, isBot, isBlocked bool) (endsTrial bool) {
	l.LastMiss.IsUndecided = false
	ledgers := e.opts.Trials.Allowances
	mail := ledgers.Compare(l, e.at.Trusted())

	mayReplaceOthers := l.Has(allowance.SeveralDomains) && !mail.UsualMailGoesOn
	isBlockedGateway := isBlocked && mayReplaceOthers && mail.HasMostMail // mail in a trial earns no exemption
	isOnDNSWL := !isBlocked && e.cachedListings(a).TotalPoints < 0
	mayBeNeeded := !mail.HasOtherMail || mayReplaceOthers && (mail.HasMostMail || mail.KnowsUsualMail)

	// The table would not replace a manual block with a firewall.
	mustWait := ledgers.AwaitsHits(l, e.at.Trusted()) || e.opts.Table.OverlapsManual(singleAddress(a), e.at.Now)

	switch {
	case e.isGateway(a, l, mail), isBlockedGateway, isOnDNSWL:
		e.warnOfGateway(a, l)
	case isBot && !mayBeNeeded && !mustWait:
		e.firewall(a, l)
	default:
		l.WarnedAt = 0
		if !isBlocked {
			v := e.forfeitCredit(a, l)
			e.decide(&v, a, mayWaitForPTR)
		}
		return l.IsUsedUp()
	}
	return false
}

func (e *Engine) isBlockedOnMX(a netip.Addr) bool {
	return e.opts.Table.Blocks(singleAddress(a), block.ScopeMX, e.at.Now)
}

// isGateway reports whether a client keeps its exemption. It does if it had that before its misses. Otherwise it needs
// two of three signs, and the site's usual mail must not go on without it.
func (e *Engine) isGateway(a netip.Addr, l *allowance.Ledger, mail allowance.Comparison) bool {
	hasName, hasDomains := l.Has(allowance.VerifiedName), l.Has(allowance.SeveralDomains)
	hasTwoSigns := hasName && hasDomains || mail.HasMostMail && (hasName || hasDomains)
	return (l.WasExempt || hasTwoSigns && !mail.UsualMailGoesOn) && e.isExemptForMail(a)
}

func (e *Engine) isExemptForMail(a netip.Addr) bool {
	standing := e.standing(a)
	return standing.ExemptReason != "" && !standing.SubmissionOnly
}

// forfeitCredit takes from a client what its mail has earned, and returns a verdict on it.
func (e *Engine) forfeitCredit(a netip.Addr, l *allowance.Ledger) score.Verdict {
	wasExempt := e.isExemptForMail(a)
	v := e.opts.History.ForfeitCredit(a, e.at.Now)
	v.Evidence.AllowanceSize = int(l.Size())

	// In a cluster, the block table keeps an exemption until the allowlist is refreshed, and rejects this verdict.
	if wasExempt && !e.isExemptForMail(a) {
		e.out.ExemptionsChanged = true
		l.LastMiss.IsUndecided = e.opts.Clustered
		e.scheduleReview(a)
	}
	return v
}

// maxReviewsPerTick limits the lookups and the new entries that a botnet can cause.
const maxReviewsPerTick = 32

func (e *Engine) scheduleReview(a netip.Addr) {
	*e.reviews.Touch(e.sourceOf(a), allowance.MaxLedgers) = a
}

// resumeReviews derives the reviews and the warnings from the stored ledgers.
func (e *Engine) resumeReviews() {
	for source, l := range e.opts.Trials.Allowances.All() {
		a := netip.AddrFrom16(l.LastMiss.Addr).Unmap()
		if source.Contains(a) && (l.IsExceeded() || l.FirewalledUntil != 0) {
			e.scheduleReview(a)
		}
		if source.Contains(a) && l.HasWarning() {
			*e.gateways.Touch(source, maxGatewayWarnings) = a
		}
	}
}

// runReviews repeats the decisions that have waited longest.
func (e *Engine) runReviews() {
	var due []netip.Addr
	for _, a := range e.reviews.All() {
		due = append(due, *a)
		if len(due) == maxReviewsPerTick {
			break
		}
	}

	for _, a := range due {
		e.review(a)
	}
}

func (e *Engine) review(a netip.Addr) {
	e.reviews.Delete(e.sourceOf(a))
	if l := e.ledgerOf(a); l != nil {
		e.enforceAllowance(a, l)
	}
}

// liftIfOffset ends the block for the misses of a message whose hits have now offset them. A server logs the misses
// first.
func (e *Engine) liftIfOffset(o trials.Offence) {
	a := o.Source
	if o.Recipient != score.OffsettingHit {
		return
	}
	if l := e.ledgerOf(a); l != nil && l.IsExceeded() && l.HasMostlyMisses() {
		return
	}

	for _, p := range [...]netip.Prefix{singleAddress(a), e.sourceOf(a)} {
		if v := e.deferred.byPrefix[p].Verdict; v != nil && v.Cause == block.Dictionary {
			delete(e.deferred.byPrefix, p)
			e.deferred.unsaved = true
		}
	}

	b := e.opts.Table.Decide(singleAddress(a), e.at.Now).By
	if b == nil || b.Origin != e.opts.Node || b.Cause != block.Dictionary || b.Prefix.Bits() < e.sourceOf(a).Bits() {
		return
	}
	const reason = "client whose valid recipients offset the unknown ones of its message"
	if e.at.Now.Sub(b.Since) <= allowance.MessageTime && e.lift(b.Prefix, b.Cause, reason) {
		Lifted(b.Prefix).apply(e)
	}
}
