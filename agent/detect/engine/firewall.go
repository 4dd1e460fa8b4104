package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// A firewalled client gets no trials on the MX ports. That follows from the entries of the block table alone, so nodes
// with the same entries agree on it: one of the client's blocks firewalls it, and none says that it is a mail server.
// Any node that learns that it is one adds such a block.

// allowanceResultOf combines the results in the blocks that cover an address.
func (e *Engine) allowanceResultOf(blocks []block.Entry, now time.Time) (all score.AllowanceResult) {
	for i := range blocks {
		if result := score.AllowanceResultOf(&blocks[i], now); result.ExceedsAllowance && !e.isIgnoredHere(&blocks[i]) {
			all = all.Merge(result)
		}
	}

	if all.IsFirewalled && all.AllowanceSize == 0 {
		all.AllowanceSize = allowance.Medium // a stored or relayed block may lack the size
	}
	return all
}

// firewall firewalls a client.
func (e *Engine) firewall(a netip.Addr, l *allowance.Ledger) {
	v := e.forfeitCredit(a, l.Size())
	v.IsRelapse = l.IsFrozen() || e.isBlockedOnMX(a) // it continues a block, so it does not lengthen the next
	switch {
	case l.IsFrozen():
		v.Until = time.Unix(l.FirewalledUntil, 0).Add(-e.at.Offset).Round(time.Second)
	case l.FirewalledUntil == 0: // earlier blocks must not make the first firewall outlast the mail in a queue
		v.Until = v.Since.Add(e.opts.Scoring.Block.Duration).Truncate(time.Second)
	}

	v.Evidence.IsFirewalled = true
	v.Evidence.FirewalledUntil = v.Until
	e.decide(&v, a, neverWait) // its name has been looked up
}

// learnFromBlocks records that a block names its client a mail server, in case this node has missed the report.
func (e *Engine) learnFromBlocks(a netip.Addr, l *allowance.Ledger) {
	blocks := e.opts.Table.CoveringBlocks(singleAddress(a), e.at.Now)
	if !l.IsMailServer() && e.allowanceResultOf(blocks, e.at.Now).IsMailServer {
		e.opts.Trials.Allowances.Merge(e.sourceOf(a), allowance.Update{Traits: allowance.Established}, e.at.Trusted())
	}
}

// reviewFirewall ends the firewall of a client that has turned out to be a mail server, or else looks up its name.
func (e *Engine) reviewFirewall(a netip.Addr, l *allowance.Ledger) {
	if !l.IsMailServer() {
		e.lookUpName(a, l)
		return
	}

	blocks := e.opts.Table.CoveringBlocks(singleAddress(a), e.at.Now)
	widest := slices.IndexFunc(blocks, func(b block.Entry) bool {
		return e.allowanceResultOf([]block.Entry{b}, e.at.Now).IsFirewalled
	})
	if widest < 0 { // an operator has just unblocked it
		return
	}

	until := e.allowanceResultOf(blocks, e.at.Now).FirewalledUntil
	v := e.newVerdict(blocks[widest].Prefix, block.Dictionary, until.Sub(e.at.Now))
	v.IsRelapse = true
	v.Evidence = e.standing(a).Evidence
	v.Evidence.AllowanceResult = score.AllowanceResult{ExceedsAllowance: true, IsMailServer: true}
	e.decide(&v, a, neverWait)
	e.queueReport(a, allowance.Update{Traits: l.Traits})
}

// adoptFirewalled opens a ledger for a firewalled client that has none here, and looks up its name. It does so at most
// once a second, because a botnet can have more clients than there are ledgers.
func (e *Engine) adoptFirewalled(a netip.Addr) {
	if e.ledgerOf(a) == nil && e.at.Now.Sub(e.names.lastAdoption).Abs() >= time.Second {
		e.names.lastAdoption = e.at.Now
		e.openLedger(a, nil)
		e.review(a)
	}
}

// keepReason gives an entry that begins or ends a firewall the reason of the block that it continues. The score no
// longer has that reason when a firewall ends, and a peer may never have had it.
func (e *Engine) keepReason(entry *block.Entry, summary *score.Summary) {
	needsReason := summary.IsMailServer || summary.IsFirewalled && summary.Reason() == ""
	if !needsReason {
		return
	}

	for _, old := range e.opts.Table.CoveringBlocks(entry.Prefix, e.at.Now) {
		earlier, _ := score.DecodeSummary(old.Grounds)
		if earlier.Reason() != "" && (old.Cause == entry.Cause || earlier.ExceedsAllowance) {
			earlier.AllowanceResult = summary.AllowanceResult
			*summary = earlier
			return
		}
	}
}

// keepAllowanceResult prepares an entry with a summary to replace this node's block of the same prefix, if there is
// one. A firewall and a block for brute force then share one entry, and neither may erase the other.
func (e *Engine) keepAllowanceResult(entry *block.Entry, summary *score.Summary) {
	for _, old := range e.opts.Table.CoveringBlocks(entry.Prefix, e.at.Now) {
		if old.Origin != e.opts.Node || old.Prefix != entry.Prefix || entry.List != 0 {
			continue
		}

		result := summary.Merge(score.AllowanceResultOf(&old, e.at.Now))
		if old.Cause == block.AuthBrute && summary.ExceedsAllowance {
			entry.Cause = old.Cause
			*summary, _ = score.DecodeSummary(old.Grounds)
		}
		summary.AllowanceResult = result
	}
}

// recordFirewall is called for a new block of this node or a peer. If that firewalls a client, it ends the client's
// trials, credit and exemptions, or has the firewall ended if this node knows the client as a mail server.
func (e *Engine) recordFirewall(b *block.Entry) {
	if !score.AllowanceResultOf(b, e.at.Now).IsFirewalled {
		return
	}
	result := e.allowanceResultOf(e.opts.Table.CoveringBlocks(b.Prefix, e.at.Now), e.at.Now)
	if !result.IsFirewalled {
		return
	}

	a := b.Prefix.Addr()
	l := e.ledgerOf(a)
	if l == nil && e.hasPast(a) {
		l = e.openLedger(a, nil)
	}
	if l != nil && l.IsMailServer() {
		e.queueReport(a, allowance.Update{Traits: l.Traits})
		e.scheduleReview(a)
		return
	}

	e.opts.Trials.FailWithin(b.Prefix, e.at.Now)
	if l != nil {
		e.forfeitCredit(a, l.Size())
		e.opts.Trials.Allowances.Freeze(e.sourceOf(a), b.Origin, result.FirewalledUntil.Sub(e.at.Now), e.at.Trusted())
	}
}
