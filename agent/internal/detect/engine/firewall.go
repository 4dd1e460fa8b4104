package engine

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/allowance"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// A sanction is what happens to a client that exceeds its allowance. Each includes those before it.
type sanction int

const (
	noSanction  sanction = iota
	endTrial             // if it is blocked, it waits for its next daily trial
	blockClient          // it loses the credit and the exemptions that its mail has earned, and is blocked
	firewall             // no node gives it a trial on the MX ports until that block expires
)

// A gatewaySign tells how likely it is that a client has taken the place of the site's other senders.
type gatewaySign int

const (
	noGateway    gatewaySign = iota // too much mail bypasses it
	unprovable                      // this node has too little direct mail to tell, like a backup MX
	mayBeGateway                    // it is too early to tell
	isGateway
)

// The mail that bypasses a gateway is at most a share of the expected mail, plus strayMessages. That shows nothing
// until minExpectedMail should have come.
const (
	maxDirectShare         = 0.25
	maxDirectShareWithName = 0.75
	strayMessages          = 2
	minExpectedMail        = 12

	maxTimeInDoubt  = 24 * time.Hour
	timeToEstablish = 7 * 24 * time.Hour // for a gateway whose misses never pause

	// maxNameAge is how long a verified name in the log shows that the mail server can look up names.
	maxNameAge = 10 * time.Minute
)

func (e *Engine) gatewaySignOf(a netip.Addr, l *allowance.Ledger) gatewaySign {
	share := maxDirectShare
	if l.Has(allowance.VerifiedName) {
		share = maxDirectShareWithName
	}

	seen, expected := e.opts.History.DirectMail(a, l.Baseline, e.at.Now)
	isBypassed := seen > share*expected+strayMessages

	// The result of a whole day is final, or each quiet day of a long attack would make a gateway.
	if isBypassed && e.at.Trusted().Sub(l.Baseline.Time()) >= maxTimeInDoubt {
		l.IsBypassed = true
	}

	switch {
	case isBypassed || l.IsBypassed:
		return noGateway
	case expected >= minExpectedMail:
		return isGateway
	case e.sinceExceeded(l) < maxTimeInDoubt:
		return mayBeGateway
	}
	return unprovable
}

func (e *Engine) sinceExceeded(l *allowance.Ledger) time.Duration {
	return e.at.Trusted().Sub(time.Unix(l.ExceededAt, 0))
}

// sanctionFor returns the sanction for a client that has exceeded its allowance.
func (e *Engine) sanctionFor(a netip.Addr, l *allowance.Ledger) sanction {
	hasName := l.Has(allowance.VerifiedName)
	hasDomains := l.Has(allowance.SeveralDomains)
	isNameUnknown := l.HasLookupFailed && e.at.Now.Sub(e.lastVerifiedName) > maxNameAge
	isBackscatter := l.BouncesMinusOthers > 0
	sign := e.gatewaySignOf(a, l)

	switch {
	case hasDomains && sign == isGateway, hasDomains && hasName && sign == mayBeGateway:
		return noSanction
	case l.MissesMinusHits <= 0, e.isNewInstall(e.at.Now), l.Baseline.IsExempt && e.isExemptForMail(a):
		return endTrial
	case hasName && isBackscatter, hasName && sign != noGateway && (hasDomains || e.isExemptForMail(a)):
		return endTrial
	case !l.MayBeFirewalled(), isBackscatter, sign >= mayBeGateway, isNameUnknown && hasDomains:
		return blockClient
	}
	return firewall
}

func (e *Engine) isExemptForMail(a netip.Addr) bool {
	standing := e.standing(a)
	return standing.ExemptReason != "" && !standing.SubmissionOnly
}

// enforceAllowance acts on a client that has exceeded its allowance, and reports whether that ends its daily trial.
func (e *Engine) enforceAllowance(a netip.Addr, l *allowance.Ledger) (endsTrial bool) {
	if e.awaitsName(a, l) {
		return false
	}

	isFirewalled := l.IsFirewalled(e.at.Trusted())
	hasServedBlock := l.FirewalledUntil != 0 || e.sinceExceeded(l) >= e.opts.Scoring.Block.Duration
	if l.MayDrain() && hasServedBlock && !isFirewalled {
		e.updateLedger(a, l, allowance.Update{StartsDrain: true})
		return false
	}

	s := e.sanctionFor(a, l)
	if s == noSanction && e.sinceExceeded(l) > timeToEstablish {
		e.updateLedger(a, l, allowance.Update{Traits: allowance.Established})
	}
	if s == blockClient && l.MayBeFirewalled() {
		e.possibleGateways[e.sourceOf(a)] = a
	}

	isBlocked := e.opts.Table.Blocks(singleAddress(a), block.ScopeMX, e.at.Now)
	needsBlock := s >= blockClient && !isBlocked
	needsFirewall := s == firewall && !isFirewalled
	if needsBlock || needsFirewall {
		v := e.forfeitCredit(a)
		v.Evidence.IsFirewalled = s == firewall
		v.IsRelapse = isBlocked || isFirewalled // it continues a block, so it does not lengthen the next
		v.Until = e.allowanceBlockEnd(&v, a, l).Truncate(time.Second)
		e.decide(&v, a, mayWaitForPTR)
	}
	return s >= endTrial
}

// allowanceBlockEnd returns the expiry of a block for exceeding the allowance. A block for the client's score usually
// precedes the first one, and must not make it outlast the mail in a queue.
func (e *Engine) allowanceBlockEnd(v *score.Verdict, a netip.Addr, l *allowance.Ledger) time.Time {
	first := e.opts.Scoring.Block.Duration
	switch {
	case l.IsFirewalled(e.at.Trusted()): // a login or an older peer has lifted its block
		return e.firewalledUntil(a, e.at.Now)
	case l.MayDrain():
		return v.Since.Add(first - e.sinceExceeded(l))
	case v.Evidence.IsFirewalled && l.FirewalledUntil == 0:
		return v.Since.Add(first)
	}
	return v.Until
}

// reviewSanctions firewalls the clients that were only blocked because they might have been gateways. A burst can
// exceed the allowance before any other mail shows that they are not.
func (e *Engine) reviewSanctions() {
	for source, a := range e.possibleGateways {
		switch l := e.ledgerOf(a); {
		case l == nil || l.ExceededAt == 0 || l.Left >= allowance.PerDay:
			delete(e.possibleGateways, source)
		case e.sanctionFor(a, l) == firewall:
			delete(e.possibleGateways, source)
			e.enforceAllowance(a, l)
		}
	}
}

// forfeitCredit takes from a client what its mail has earned, and returns a verdict on it. In a cluster, the block
// table keeps an exemption until the allowlist is refreshed, so only a later verdict becomes a block.
func (e *Engine) forfeitCredit(a netip.Addr) score.Verdict {
	wasExempt := e.isExemptForMail(a)
	v := e.opts.History.ForfeitCredit(a, e.at.Now)
	e.out.ExemptionsChanged = e.out.ExemptionsChanged || wasExempt && !e.isExemptForMail(a)
	return v
}

// nameLookupInterval is the time after which a client without a verified name is looked up again.
const nameLookupInterval = time.Hour

// awaitsName reports whether the decision on a client must wait for the lookup of its name, which it requests.
func (e *Engine) awaitsName(a netip.Addr, l *allowance.Ledger) bool {
	if l.Has(allowance.VerifiedName) {
		return false
	}
	if e.at.Now.Sub(l.LookupAt).Abs() >= nameLookupInterval {
		l.IsLookingUp = true
		l.LookupAt = e.at.Now
		e.out.PTRQueries = append(e.out.PTRQueries, PTRQuery{Client: a})
	}
	return l.IsLookingUp
}

// recordName continues enforceAllowance after the lookup of a client's name.
func (e *Engine) recordName(a netip.Addr, state resolve.State) {
	l := e.ledgerOf(a)
	if l == nil || l.ExceededAt == 0 {
		return // an operator has unblocked the client meanwhile
	}

	l.IsLookingUp = false
	l.HasLookupFailed = state == resolve.StateTemporary
	if state == resolve.StateVerified {
		e.updateLedger(a, l, allowance.Update{Traits: allowance.VerifiedName})
	}
	e.enforceAllowance(a, l)
}

// firewalledUntil returns the time until which the blocks of an address get no trials on the MX ports, or the zero
// time. The ledger has the answer, because a block for brute force replaces the summary in the entry.
func (e *Engine) firewalledUntil(a netip.Addr, now time.Time) time.Time {
	trusted := e.opts.Table.TrustedNow(now)
	l := e.opts.Trials.Allowances.Get(e.sourceOf(a), trusted)
	if l == nil || !l.IsFirewalled(trusted) {
		return time.Time{}
	}
	return time.Unix(l.FirewalledUntil, 0).Add(now.Sub(trusted)).Round(time.Second)
}

// recordFirewall records a block with which this node or a peer has firewalled a client, and ends its trials.
func (e *Engine) recordFirewall(b *block.Entry) {
	a := b.Prefix.Addr()
	l := e.ensureLedger(a)
	if l == nil || !l.MayBeFirewalled() {
		return
	}

	e.forfeitCredit(a)
	e.opts.Trials.Allowances.Firewall(e.sourceOf(a), b.Origin, b.Until.Sub(e.at.Now), e.at.Trusted())
	e.opts.Trials.FailWithin(e.sourceOf(a), e.at.Now)
}

// isPeerFirewall reports whether a peer's block firewalls its client, and is in force.
func (e *Engine) isPeerFirewall(b *block.Entry) bool {
	summary, _ := score.DecodeSummary(b.Grounds)
	return summary.IsFirewalled && b.Until.After(e.at.Now) && !e.isIgnoredHere(b) &&
		e.opts.Table.ClearedAt(b.Prefix) < b.Stamp
}
