package block

import (
	"net/netip"
	"slices"
	"time"
)

// This file has the methods that tell callers whether an address is blocked and why. The rules are in decide.go.

// Rule identifies the rule that produced a Decision.
type Rule string

// These are the rules that can decide whether an address is blocked, in order of precedence.
const (
	RuleNever       Rule = "never_block"
	RuleConfig      Rule = "config_allow"
	RuleManualBlock Rule = "manual_block"
	RuleManualAllow Rule = "manual_allow"
	RuleSender      Rule = "sender_allow" // a DNS-based allowlist entry (spf:, domain:)
	RuleBlock       Rule = "block"        // an automatic block
	RuleCleared     Rule = "cleared"      // a block exists, but an unblock cancels it
	RuleNone        Rule = "none"         // no entry applies to the address
)

// A Decision describes what currently happens to packets from an address to the protected ports.
type Decision struct {
	Drop  bool      `json:"drop"`           // whether a block applies; no packets are dropped in a dry run or while off
	Scope Scope     `json:"scope,omitzero"` // ports that are blocked: mx, submission or all
	Until time.Time `json:"until,omitzero"` // expiry of the block; zero means never

	// Rule is what decided: RuleBlock (an automatic block), RuleManualBlock, RuleCleared (an unblock), RuleManualAllow,
	// RuleConfig, RuleSender (a DNS-based allowlist entry), RuleNever, or RuleNone if no entry applies.
	Rule  Rule   `json:"rule"`
	By    *Entry `json:"by,omitempty"`    // entry that determined the decision, if any
	Never *Never `json:"never,omitempty"` // the never-block rule that keeps some or all ports open, if any
	Clear *Entry `json:"clear,omitempty"` // for RuleCleared, the unblock record that cancels the block

	// MXBlock is a manual block of the MX ports that also applies, while a block of all ports decides.
	MXBlock *Entry `json:"mx_block,omitempty"`

	// Unenforced is the error text if the kernel rejected an update and therefore does not enforce this decision.
	Unenforced string `json:"unenforced,omitempty"`
}

// Decide returns the decision for packets from p. If p is a network, the decision applies to those of its addresses
// that have no more specific entry.
func (t *Table) Decide(p netip.Prefix, now time.Time) Decision {
	t.mu.Lock()
	defer t.mu.Unlock()

	k := newPrefixKey(p)
	nowUnix := ceilUnix32(now)
	o := t.decider.decide(k, nowUnix)

	d := t.decider.toDecision(o)
	d.Unenforced = t.enforcer.enforcementError(k, nowUnix)
	return d
}

// Blocks reports whether p is blocked on the port groups given by scope. It is cheaper than Decide, which also returns
// an explanation.
func (t *Table) Blocks(p netip.Prefix, scope Scope, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	o := t.decider.decide(newPrefixKey(p), ceilUnix32(now))
	return o.drop && o.scope >= scope // ScopeAll includes the lower scopes
}

// OverlapsManual reports whether a manual block closes any of the given ports to any address of p.
func (t *Table) OverlapsManual(p netip.Prefix, ports Scope, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.decider.overlapsManual(newPrefixKey(p), ports, ceilUnix32(now))
}

// CoveringEntries returns every entry whose prefix covers p, widest first, whether or not it is in effect.
func (t *Table) CoveringEntries(p netip.Prefix) []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()

	k := newPrefixKey(p)
	var list []Entry
	for _, id := range t.records.allCoveringRecords(k) {
		list = append(list, t.records.entry(id))
	}

	for _, f := range t.decider.feeds {
		if i := f.List.coveringIndex(k); i >= 0 {
			list = append(list, f.entry(f.List.at(i)))
		}
	}
	return list
}

// IgnoredCoveringEntries returns those of the CoveringEntries of p that this node ignores, each with the reason.
func (t *Table) IgnoredCoveringEntries(p netip.Prefix) (list []Listed) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, id := range t.records.allCoveringRecords(newPrefixKey(p)) {
		if reason := t.origins.ignoreReason(t.records.at(id)); reason != "" {
			list = append(list, Listed{Entry: t.records.entry(id), Ignored: reason})
		}
	}
	return list
}

// CoveringBlocks returns the blocks among the CoveringEntries of p that have not expired and are not cancelled for p.
// It includes those that are overridden or ignored on this node, but not a feed that exempts p as a known sender.
func (t *Table) CoveringBlocks(p netip.Prefix, now time.Time) []Entry {
	entries := t.CoveringEntries(p)

	t.mu.Lock()
	defer t.mu.Unlock()

	covering := t.records.coveringRecords(newPrefixKey(p))
	isNotBlocking := func(e Entry) bool {
		if e.Cause == Feed { // the entry's Reason is the name of the feed
			passes := func(f *activeFeed) bool {
				return f.Name == e.Reason && (f.isExpired(floorUnix32(now)) || f.Known.Covers(p))
			}
			isCancelled := t.decider.feedCancelledBy(e.Stamp, covering) != noRecord
			return isCancelled || slices.ContainsFunc(t.decider.feeds, passes)
		}

		isExpired := !e.Until.IsZero() && !e.Until.After(now)
		if e.Kind != Block || isExpired {
			return true
		}

		rec := newRecord(&e)
		return t.decider.cancelledBy(&rec, covering) != noRecord
	}
	return slices.DeleteFunc(entries, isNotBlocking)
}

// ClearedAt returns the timestamp of the newest unblock record that covers p and is not ignored on this node, or 0 if
// there is none. Offences from before that timestamp no longer count towards a block. The record may be a lift, which
// cancels only some kinds of blocks, so older blocks may still apply; see CoveringBlocks.
func (t *Table) ClearedAt(p netip.Prefix) (newest Stamp) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, id := range t.records.coveringRecords(newPrefixKey(p)) {
		if rec := t.records.at(id); rec.kind == Clear {
			newest = max(newest, rec.stamp)
		}
	}
	return newest
}

// toDecision converts an outcome to a Decision.
func (d *decider) toDecision(o outcome) Decision {
	decision := Decision{Drop: o.drop, Scope: o.scope, Until: fromUnix32(o.until), Rule: o.rule}

	if o.recordID != noRecord {
		decision.By = new(d.records.entry(o.recordID))
	} else if o.feed != nil {
		decision.By = new(o.feed.entry(o.feedPrefix))
		if o.drop {
			decision.Until = decision.By.Until
		}
	}
	if o.unblockID != noRecord {
		decision.Clear = new(d.records.entry(o.unblockID))
	}
	if o.mxBlockID != noRecord {
		decision.MXBlock = new(d.records.entry(o.mxBlockID))
	}
	if o.neverBlockRule != nil {
		decision.Never = new(*o.neverBlockRule)
	}
	return decision
}
