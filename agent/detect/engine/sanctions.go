package engine

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
)

// This file collects the facts for allowance.Decide, and acts on its outcome. Some facts change without a miss of the
// client, such as the result of a lookup, so a decision is reviewed until it is final.

// factsOf returns what is known about a client with a ledger.
func (e *Engine) factsOf(a netip.Addr, l *allowance.Ledger, at *Clock) *allowance.Facts {
	table := e.opts.Table
	ledgers := e.opts.Trials.Allowances
	client := singleAddress(a)
	isBlocked := table.Blocks(client, block.ScopeMX, at.Now)

	return &allowance.Facts{
		Counts:         l.Counts,
		Name:           e.lastLookup(a).result,
		Site:           l.Site,
		Mail:           ledgers.Compare(l, at.Trusted()),
		IsBlocked:      isBlocked,
		IsFirewalled:   isBlocked && e.allowanceResultOf(table.CoveringBlocks(client, at.Now), at.Now).IsFirewalled,
		IsExempt:       e.isExemptForMail(a, at.Now),
		IsOnDNSWL:      e.cachedListings(a).TotalPoints < 0,
		HasManualEntry: table.OverlapsManual(client, block.ScopeMX, at.Now),
		AwaitsHits:     ledgers.AwaitsHits(l, at.Trusted()),
	}
}

// AllowanceDecision returns the current decision on a client, and its facts. A client without a ledger has used nothing.
func (e *Engine) AllowanceDecision(a netip.Addr, now time.Time) (*allowance.Facts, allowance.Decision) {
	e.mu.Lock()
	defer e.mu.Unlock()

	at := &Clock{Now: now, Offset: e.opts.Table.TrustedNow(now).Sub(now)}
	facts := new(allowance.Facts)
	if l := e.opts.Trials.Allowances.Get(e.sourceOf(a), at.Trusted()); l != nil {
		facts = e.factsOf(a, l, at)
	} else if e.hasVerifiedName(a, now) {
		facts.Traits = allowance.VerifiedName
	}
	return facts, allowance.Decide(facts)
}

// enforceAllowance carries out the decision, and reports whether the client's last miss ends its daily trial.
func (e *Engine) enforceAllowance(a netip.Addr, l *allowance.Ledger) (endsTrial bool) {
	e.reviews.Delete(e.sourceOf(a))
	if e.isBlockedOnMX(a) {
		l.LastMiss.IsUndecided = false
		e.learnFromBlocks(a, l)
	} else if !l.LastMiss.IsUndecided {
		return false // after a lift, only a new miss may block it again
	}

	facts := e.factsOf(a, l, e.at)
	facts.Name, _ = e.currentName(a, l)
	decision := allowance.Decide(facts)

	switch decision.Outcome {
	case allowance.Within, allowance.AwaitsMiss:
		return false
	case allowance.HalfExist:
		return l.IsUsedUp()
	case allowance.StillFirewalled:
		e.reviewFirewall(a, l)
		return false
	case allowance.AwaitsName, allowance.WithinMedium:
		e.awaitName(a, l)
		return false
	case allowance.Gateway:
		e.awaitName(a, l)
		e.warnOfGateway(a, l)
	case allowance.Firewalled, allowance.FirewallResumed:
		e.firewall(a, l)
	case allowance.LimitedNoOtherMail: // only another miss can change that
		endsTrial = e.limit(a, l, decision.Size)
	default:
		e.awaitName(a, l)
		endsTrial = e.limit(a, l, decision.Size)
	}
	e.out.Sanctioned = append(e.out.Sanctioned, a)

	// In a cluster, the block table keeps an exemption until the allowlist is refreshed, and has rejected the block.
	hasLostExemption := facts.IsExempt && !e.isExemptForMail(a, e.at.Now)
	l.LastMiss.IsUndecided = hasLostExemption && e.opts.Clustered
	if hasLostExemption {
		e.scheduleReview(a)
	}
	return endsTrial
}

// awaitName keeps a client without a verified name under review, and repeats its lookup when that is due.
func (e *Engine) awaitName(a netip.Addr, l *allowance.Ledger) {
	if !l.Has(allowance.VerifiedName) && l.IsExceeded() {
		e.scheduleReview(a)
		e.lookUpName(a, l)
	}
}

// limit blocks a client that has exceeded an allowance of the given size, but keeps its trials.
func (e *Engine) limit(a netip.Addr, l *allowance.Ledger, size float64) (endsTrial bool) {
	l.WarnedAt = 0
	if !e.isBlockedOnMX(a) {
		v := e.forfeitCredit(a, size)
		e.decide(&v, a, mayWaitForPTR)
	}
	return l.IsUsedUp()
}

func (e *Engine) isBlockedOnMX(a netip.Addr) bool {
	return e.opts.Table.Blocks(singleAddress(a), block.ScopeMX, e.at.Now)
}

func (e *Engine) isExemptForMail(a netip.Addr, now time.Time) bool {
	standing := e.opts.History.Standing(a, now)
	return standing.ExemptReason != "" && !standing.SubmissionOnly
}

// forfeitCredit takes from a client what its mail has earned, and returns a verdict for an allowance of the given size.
func (e *Engine) forfeitCredit(a netip.Addr, size float64) score.Verdict {
	wasExempt := e.isExemptForMail(a, e.at.Now)
	v := e.opts.History.ForfeitCredit(a, e.at.Now)
	v.Evidence.AllowanceSize = int(size)

	if wasExempt && !e.isExemptForMail(a, e.at.Now) {
		e.out.ExemptionsChanged = true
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
