package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A block that turns out to be wrong should end by itself. A blocked client is therefore on probation: from time to
// time it gets a trial, in which it may connect again. If it then delivers mail or logs in, the block is lifted.
//
// This file determines which blocks get trials, and on what terms. Package trials has the schedule, and trials.go
// handles what happens in a trial. A client is known if it has had accepted mail or logins.

// A Probation describes the trials of a blocked client.
type Probation struct {
	trials.Block
	trials.Status
	NeedsServerName bool      // the client gets trials only if it has a mail server's name
	FirewalledUntil time.Time // zero unless IsFirewalled is set
	AllowanceSize   int       // the allowance that the client has exceeded; 0 if its blocks name none

	// KnownOnlyCause is the cause of the block that sets KnownOnly, or block.NoCause if only the config sets it.
	KnownOnlyCause block.Cause

	NameReplacesRetry bool // with a verified name, the client needs no retry for a trial
}

// NextMailTrial returns the earliest start of a trial in which mail can lift the block, or else the zero time.
func (p *Probation) NextMailTrial() time.Time {
	next := p.NextDaily
	if p.Ordinary != trials.Denied && (next.IsZero() || p.Next.Before(next)) {
		next = p.Next
	}
	if p.IsFirewalled || p.LoginOnly || p.NeedsLogin || p.NeedsServerName || !next.Before(p.Until) {
		return time.Time{}
	}
	return next
}

// probationOf returns the probation of an address, without its Status. It returns false if the address is not blocked,
// or if a block that gets no trials closes the ports in scope.
func (e *Engine) probationOf(a netip.Addr, scope block.Scope, now time.Time) (p Probation, ok bool) {
	table := e.opts.Table
	single := singleAddress(a)
	decision := table.Decide(single, now)
	blocking := decision.By
	if !decision.Drop || !blocking.GetsTrials() {
		return p, false
	}

	// The trials are for the address's source, such as its IPv6 /64, unless less than that is blocked.
	client := e.sourceOf(a)
	if blocking.Prefix.Bits() > client.Bits() {
		client = blocking.Prefix
	}
	if table.OverlapsManual(client, scope, now) {
		return p, false
	}

	p.Block = e.trialBlock(client, blocking, now)
	p.AllPorts = decision.Scope == block.ScopeAll
	p.NeedsLogin = p.NeedsLogin && p.AllPorts // a login on a port that an exemption keeps open is not part of a trial

	covering := table.CoveringBlocks(single, now)
	result := e.allowanceResultOf(covering, now)
	p.IsFirewalled = result.IsFirewalled
	p.FirewalledUntil = result.FirewalledUntil
	p.AllowanceSize = result.AllowanceSize

	hasName := e.hasVerifiedName(a, now)

	// A trial connection would pass all blocks that cover the address, so each of them must allow it.
	for _, other := range covering {
		if !other.Automatic() || other.Scope&scope == 0 {
			continue // manual blocks were checked above, and blocks of other ports do not matter
		}
		if !other.GetsTrials() {
			return p, false
		}
		if e.isForKnownOnly(&other, a, now) && !e.isIgnoredHere(&other) {
			p.KnownOnly = true
			p.KnownOnlyCause = other.Cause
		}
		if other.Cause == block.Complaint && other.Since.After(p.ComplaintAt) && !e.isIgnoredHere(&other) {
			p.ComplaintAt = other.Since
		}

		summary, _ := score.DecodeSummary(other.Grounds)
		hasName = hasName || summary.HasName
		if other.IsScored() && other.Origin != e.opts.Node && !e.isIgnoredHere(&other) && !p.IsListing {
			p.NeedsDelivery = true
			// The client also gets daily trials if the blocking peer has accepted its mail.
			p.HasDelivered = p.HasDelivered || summary.HasDelivered
		}
	}

	p.NeedsServerName = score.IsForStalls(blocking)
	p.NameReplacesRetry = nameReplacesRetry(blocking)
	p.NeedsNoRetry = p.NeedsServerName || hasName && p.NameReplacesRetry
	return p, true
}

// nameReplacesRetry reports whether a verified name suggests that the client of a block is a legitimate mail server. A
// DNSBL knows better, and the hosts of password guessers often have names.
func nameReplacesRetry(b *block.Entry) bool {
	return b.Cause != block.DNSBL && b.Cause != block.AuthBrute
}

// trialBlock describes the entry that blocks client, in the form that the schedule needs.
func (e *Engine) trialBlock(client netip.Prefix, entry *block.Entry, now time.Time) trials.Block {
	return trials.Block{
		Client:       client,
		Prefix:       entry.Prefix,
		Since:        entry.Since,
		Until:        entry.Until,
		ChangedAt:    entry.Stamp.Time(),
		AllPorts:     entry.Scope == block.ScopeAll,
		NeedsLogin:   entry.NeedsLogin(),
		IsListing:    entry.IsForListing(),
		KnownOnly:    e.opts.Scoring.Block.Probation == config.ProbationKnown,
		IsNewInstall: e.isNewInstall(now),
	}
}

func (e *Engine) isNewInstall(now time.Time) bool {
	installed := e.opts.History.InstallTime() // zero, and thus long ago, if it is unknown
	return e.opts.Table.TrustedNow(now).Sub(installed) < score.NewInstallPeriod
}

// scopeOf returns the ports to which a service belongs.
func scopeOf(service maillog.Service) block.Scope {
	if service == maillog.ServiceMX {
		return block.ScopeMX
	}
	return block.ScopeSubmission
}

// isForKnownOnly reports whether a block denies trials to an unknown client, because the MTA would accept its spam.
// That includes a block for the points of dns.lists, unless the MTA has rejected the client; see rejections.go.
func (e *Engine) isForKnownOnly(b *block.Entry, client netip.Addr, now time.Time) bool {
	return b.Cause == block.Trap || NeedsRecheck(b) && !e.wasRejected(client, now)
}

// isIgnoredHere reports whether this node ignores a peer's block: it is for a network, or the peer is suspended.
func (e *Engine) isIgnoredHere(b *block.Entry) bool {
	isNetwork := b.Prefix.Bits() < block.SourceOf(b.Prefix.Addr(), block.SourceBits6).Bits()
	return b.Origin != e.opts.Node && (isNetwork || slices.Contains(e.opts.Table.Suspended(), b.Origin))
}

// pastOf returns the signs of legitimacy that a client had when it was blocked.
func pastOf(activity history.Activity, blockedAt time.Time) trials.Past {
	return trials.Past{HadMail: activity.IsKnownSince(blockedAt), HadLogin: activity.HadLoginBefore(blockedAt)}
}

// addHistory adds the accepted mail of a blocked address to p, and returns its past.
func (e *Engine) addHistory(p *Probation, a netip.Addr, now time.Time) trials.Past {
	standing := e.opts.History.Standing(a, now)

	// A peer's known sender also counts as having delivered mail, so it gets daily trials.
	hasDelivered := standing.HasDelivered()
	if p.NeedsDelivery { // the count includes what a backup MX has accepted in a trial
		hasDelivered = standing.Activity.HasDelivered()
	}

	needsOffersByPort := p.IsFirewalled && p.AllPorts // or its attempts on port 25 would hide those of its users
	p.HasDelivered = p.HasDelivered || hasDelivered || needsOffersByPort
	p.NeedsServerName = p.NeedsServerName && !p.HasDelivered
	return pastOf(standing.Activity, p.Since)
}

// ProbationOf returns the probation of a blocked address. It returns false if its block gets no trials.
func (e *Engine) ProbationOf(a netip.Addr, now time.Time) (Probation, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()

	scope := block.ScopeMX
	if e.opts.Table.Blocks(singleAddress(a), block.ScopeAll, now) {
		scope = block.ScopeSubmission
	}

	p, ok := e.probationOf(a, scope, now)
	if !ok {
		return p, false
	}

	past := e.addHistory(&p, a, now)
	p.Status = e.opts.Trials.Status(&p.Block, past, now)
	p.LoginOnly = !e.getsMXTrials(a, now)
	if p.LoginOnly {
		p.NextDaily = time.Time{}
		p.Daily = trials.Denied
	}
	return p, e.opts.GivesTrials
}

// getsMXTrials reports whether a blocked address is on probation on the MX ports. A feed or a manual block of these
// ports prevents that, but not the trials on the other ports.
func (e *Engine) getsMXTrials(a netip.Addr, now time.Time) bool {
	_, ok := e.probationOf(a, block.ScopeMX, now)
	return ok
}

// IsTrialDue reports whether a blocked address is in a trial, or its next connection to an MX port will start one.
func (e *Engine) IsTrialDue(a netip.Addr, now time.Time) bool {
	p, ok := e.ProbationOf(a, now)
	if !ok || p.LoginOnly {
		return false
	}

	if p.DailyHasMX() {
		return p.Daily.Admits()
	}
	return p.Ordinary == trials.Open || (p.Ordinary.Admits() && !p.NeedsServerName)
}

// givesTrialsToAll reports whether unknown clients get trial connections too.
func (e *Engine) givesTrialsToAll() bool {
	return e.opts.GivesTrials && e.opts.Scoring.Block.Probation == config.ProbationAll
}
