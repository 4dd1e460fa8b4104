package block

import (
	"net/netip"
	"slices"
	"time"
)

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
	Never *Never `json:"never,omitempty"` // the never-block rule that determined the decision, if any
	Clear *Entry `json:"clear,omitempty"` // for RuleCleared, the unblock record that cancels the block
	// Unenforced is the error text if the kernel rejected an update and therefore does not enforce this decision.
	Unenforced string `json:"unenforced,omitempty"`
}

// Decide returns the decision for packets from p. If p is a network, the decision applies to those of its addresses
// that have no more specific entry.
func (t *Table) Decide(p netip.Prefix, now time.Time) Decision {
	t.mu.Lock()
	defer t.mu.Unlock()
	k := newPrefixKey(p)
	at := ceilUnix32(now)
	d := t.decider.toDecision(t.decider.decide(k, at))
	d.Unenforced = t.enforcer.enforcementError(k, at)
	return d
}

// Blocks reports whether p is blocked on the port groups given by scope. It is cheaper than Decide, which also returns
// an explanation.
func (t *Table) Blocks(p netip.Prefix, scope Scope, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	o := t.decider.decide(newPrefixKey(p), ceilUnix32(now))
	return o.drop && o.scope >= scope
}

// OverlapsManual reports whether a manual block is in force for any address of p.
func (t *Table) OverlapsManual(p netip.Prefix, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.decider.overlapsManual(newPrefixKey(p), ceilUnix32(now))
}

// CoveringEntries returns every entry whose prefix covers p, widest first, whether or not it is in effect.
func (t *Table) CoveringEntries(p netip.Prefix) []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	var list []Entry
	for _, i := range t.records.allCoveringRecords(newPrefixKey(p)) {
		list = append(list, t.records.entry(i))
	}
	for _, f := range t.decider.feeds {
		if i := f.List.coveringIndex(newPrefixKey(p)); i >= 0 {
			list = append(list, f.entry(t.origins.self().name, f.List.at(i)))
		}
	}
	return list
}

// CoveringBlocks returns the blocks among the CoveringEntries of p that have not expired and are not cancelled for p. It
// includes those that are overridden or ignored on this node, but not a feed that exempts p as a known sender.
func (t *Table) CoveringBlocks(p netip.Prefix, now time.Time) []Entry {
	entries := t.CoveringEntries(p)

	t.mu.Lock()
	defer t.mu.Unlock()
	covering := t.records.coveringRecords(newPrefixKey(p))
	return slices.DeleteFunc(entries, func(e Entry) bool {
		if e.Kind != Block || !e.Until.IsZero() && !e.Until.After(now) {
			return true
		}
		if e.Cause == Feed {
			exempts := func(f *activeFeed) bool {
				return f.Name == e.Reason && f.Known.coveringIndex(newPrefixKey(p)) >= 0
			}
			return slices.ContainsFunc(t.decider.feeds, exempts) || t.decider.feedCancelledBy(e.Stamp, covering) != 0
		}
		n := newRecord(&e)
		return t.decider.cancelledBy(&n, covering) != 0
	})
}

// ClearedAt returns the timestamp of the newest unblock record that covers p and is not ignored on this node, or 0 if
// there is none. Offences from before that timestamp no longer count towards a block. The record may be a lift, so
// older blocks may still apply; see CoveringBlocks.
func (t *Table) ClearedAt(p netip.Prefix) (newest Stamp) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, i := range t.records.coveringRecords(newPrefixKey(p)) {
		if n := t.records.at(i); n.kind == Clear {
			newest = max(newest, n.stamp)
		}
	}
	return newest
}

// decider computes whether an address is blocked, by applying the precedence rules to the stored entries, feeds and
// never-block rules. It modifies none of them.
type decider struct {
	records    *recordSet
	neverBlock *neverBlockRules
	feeds      feedSet // active feeds; the slice is replaced, never modified in place
}

// outcome is the internal form of a Decision on whether a prefix is blocked. It refers to entries by ID instead of
// copying them, because a million decisions may be computed in a row.
type outcome struct {
	drop           bool
	scope          Scope
	until          uint32
	rule           Rule
	recordID       uint32 // ID of the deciding record
	unblockID      uint32 // ID of the unblock record that cancels the block
	neverBlockRule *Never
	feed           *activeFeed // the feed that determined the outcome, if recordID is 0
	feedPrefix     prefixKey   // the matching prefix in the deciding feed
}

// decide computes whether the prefix k is blocked. The result applies to those addresses in k that have no more
// specific entry.
func (d *decider) decide(k prefixKey, at uint32) outcome {
	if n := d.neverBlock.absoluteRule(k); n != nil {
		rule := RuleNever
		if n.Config {
			rule = RuleConfig
		}
		return outcome{rule: rule, neverBlockRule: n}
	}
	covering := d.records.applicableRecords(k)
	var manual, auto, cleared, clear, foreign uint32
	for _, i := range covering {
		n := d.records.at(i)
		if n.kind != Block && n.kind != Allow || n.isExpired(at) {
			continue
		}
		by := d.cancelledBy(n, covering)
		switch {
		case by != 0 && n.kind == Allow:
		case by != 0:
			if cleared == 0 || n.stamp >= d.records.at(cleared).stamp {
				cleared = i
				clear = by
			}
		case !n.isAutomatic():
			if manual == 0 || n.overrides(d.records.at(manual)) {
				manual = i
			}
		case d.records.origins.originID(n) != 0 && d.neverBlock.containsOwnAddr(n.key()):
			foreign = i
		case auto == 0 || n.outranks(d.records.at(auto)):
			auto = i
		}
	}
	// The entries found above are checked in order of precedence (see the package comment), and the first match
	// decides.
	if manual != 0 {
		if n := d.records.at(manual); n.kind == Block {
			return outcome{drop: true, scope: n.scope, until: n.until, rule: RuleManualBlock, recordID: manual}
		}
		return outcome{rule: RuleManualAllow, recordID: manual}
	}
	feed, part := d.feeds.findBlocking(k, at)
	if _, translated := k.untranslate(); translated && part != k {
		feed = nil
	}
	if n := d.neverBlock.dnsAllowRule(k); n != nil {
		// The outcome also records the automatic block, if any, that would apply without the allowlist entry.
		return outcome{rule: RuleSender, neverBlockRule: n, recordID: auto, feed: feed, feedPrefix: part}
	}
	if auto != 0 {
		b := d.records.at(auto)
		return d.applyPortExemptions(k, outcome{
			drop:     true,
			scope:    b.scope,
			until:    b.until,
			rule:     RuleBlock,
			recordID: auto,
		})
	}
	if feed != nil {
		return d.decideFeed(k, feed, part, covering)
	}
	switch {
	case cleared != 0:
		return outcome{rule: RuleCleared, recordID: cleared, unblockID: clear}
	case foreign != 0:
		own := &Never{Prefix: d.records.at(foreign).key().prefix(), Rule: ruleLocalNetwork, Sender: true}
		return outcome{rule: RuleSender, neverBlockRule: own, recordID: foreign}
	}
	return outcome{rule: RuleNone}
}

// applyPortExemptions removes from the blocked ports in o those that a DNS-based allowlist entry keeps open for k. o
// must result from an automatic block or a feed.
func (d *decider) applyPortExemptions(k prefixKey, o outcome) outcome {
	if n := d.neverBlock.portLimitedRule(k); n != nil {
		o.neverBlockRule = n
		o.scope &^= n.Ports
		if o.scope == ScopeNone {
			return outcome{
				rule:           RuleSender,
				neverBlockRule: n,
				recordID:       o.recordID,
				feed:           o.feed,
				feedPrefix:     o.feedPrefix,
			}
		}
	}
	return o
}

// decideFeed returns the decision for k, which is listed in feed f.
func (d *decider) decideFeed(k prefixKey, f *activeFeed, part prefixKey, covering []uint32) outcome {
	if f.Known.coveringIndex(k) >= 0 {
		return outcome{
			rule:           RuleSender,
			neverBlockRule: &Never{Prefix: k.prefix(), Rule: "its history of accepted mail", Sender: true},
			feed:           f,
			feedPrefix:     part,
		}
	}
	if i := d.feedCancelledBy(f.stamp, covering); i != 0 {
		return outcome{rule: RuleCleared, unblockID: i, feed: f, feedPrefix: part}
	}
	return d.applyPortExemptions(k, outcome{
		drop:       true,
		scope:      Feed.Scope(),
		until:      f.until,
		rule:       RuleBlock,
		feed:       f,
		feedPrefix: part,
	})
}

// feedCancelledBy returns the ID of a record in covering that cancels the entries of a feed with the given timestamp,
// or 0.
func (d *decider) feedCancelledBy(stamp Stamp, covering []uint32) uint32 {
	for _, i := range covering {
		if c := d.records.at(i); c.isManualUnblock() && c.stamp >= stamp {
			return i
		}
	}
	return 0
}

// cancelledBy returns the ID of the newest record in covering that cancels n, or 0. A Clear entry cancels a block, and a
// Disallow entry cancels an allow.
func (d *decider) cancelledBy(n *record, covering []uint32) (newest uint32) {
	for _, i := range covering {
		c := d.records.at(i)
		if c.kind != Block && c.cancels(n) && (newest == 0 || c.stamp > d.records.at(newest).stamp) {
			newest = i
		}
	}
	return newest
}

// cancels reports whether record c cancels record n for the addresses that both cover. An unblock can cancel a block,
// and a Disallow record can cancel an allow.
func (c *record) cancels(n *record) bool {
	switch {
	case c.isLift() && n.kind == Block:
		return c.stamp >= n.stamp && c.lifts(n)
	case c.kind == Clear && n.kind == Block:
		return c.stamp >= n.stamp || n.isAutomatic() && stampAtUnix32(c.until) > n.stamp
	case c.kind == Disallow && n.kind == Allow:
		return c.stamp >= n.stamp && c.key() == n.key()
	}
	return false
}

// overrides reports whether the manual entry n takes precedence over the manual entry m, which must be at least as
// wide. Ties between equal timestamps are broken deterministically, because nodes with the same entries must reach the
// same decision.
func (n *record) overrides(m *record) bool {
	switch {
	case m.bits != n.bits:
		return true
	case m.stamp != n.stamp:
		return n.stamp > m.stamp
	case m.kind != n.kind:
		return n.kind == Allow
	}
	return !expiresLater(m.until, n.until)
}

// outranks reports whether the automatic block n takes precedence over the automatic block m. The block that closes
// more ports wins, then the one that expires later. When the winner expires, the decision is recomputed.
func (n *record) outranks(m *record) bool {
	return n.scope > m.scope || n.scope == m.scope && expiresLater(n.until, m.until)
}

// expiresLater reports whether expiry a is after expiry b. An expiry of 0 means never.
func expiresLater(a, b uint32) bool { return a == 0 || b != 0 && a > b }

// toDecision converts an outcome to a Decision.
func (d *decider) toDecision(o outcome) Decision {
	out := Decision{Drop: o.drop, Scope: o.scope, Until: fromUnix32(o.until), Rule: o.rule}
	if o.recordID != 0 {
		e := d.records.entry(o.recordID)
		out.By = &e
	} else if o.feed != nil {
		e := o.feed.entry(d.records.origins.self().name, o.feedPrefix)
		out.By = &e
	}
	if o.unblockID != 0 {
		e := d.records.entry(o.unblockID)
		out.Clear = &e
	}
	if o.neverBlockRule != nil {
		never := *o.neverBlockRule
		out.Never = &never
	}
	return out
}

// hasExactPrefix reports whether an entry, a never-block rule or a feed has exactly the prefix k.
func (d *decider) hasExactPrefix(k prefixKey) bool {
	return d.records.firstRecord(k) != 0 || d.neverBlock.exactRule(k) != nil || d.feeds.hasExactPrefix(k)
}

// hasCoveringPrefix reports whether an entry, a never-block rule or a feed covers k. Entries that are ignored on this
// node are included.
func (d *decider) hasCoveringPrefix(k prefixKey) bool {
	return d.neverBlock.exemptingRule(k) != nil || len(d.records.allCoveringRecords(k)) > 0 || d.feeds.covers(k)
}

// appendInside appends to list the prefixes of the entries, never-block rules and feeds that lie strictly inside k.
func (d *decider) appendInside(list []prefixKey, k prefixKey) []prefixKey {
	list = slices.AppendSeq(list, d.records.prefixesInside(k))

	for p := range d.neverBlock.index.Subnets(k.prefix()) {
		if inner := newPrefixKey(p); inner != k {
			list = append(list, inner)
		}
	}

	for _, feed := range d.feeds {
		list = slices.AppendSeq(list, feed.List.inside(k))
		list = slices.AppendSeq(list, feed.Known.inside(k))
	}
	return list
}

// isInsideBlock reports whether an entry or a feed has a prefix that is wider than k, covers it, and is blocked.
func (d *decider) isInsideBlock(k prefixKey, at uint32) bool {
	isWiderBlock := func(outer prefixKey) bool { return outer != k && d.decide(outer, at).drop }

	for outer := range d.records.prefixesCovering(k) {
		if isWiderBlock(outer) {
			return true
		}
	}

	return slices.ContainsFunc(d.feeds, func(feed *activeFeed) bool {
		i := feed.List.coveringIndex(k)
		return i >= 0 && isWiderBlock(feed.List.at(i))
	})
}

// findGracePeriod returns the ID of an unblock record that still protects k from automatic blocks at the time stamp.
func (d *decider) findGracePeriod(k prefixKey, stamp Stamp) (uint32, bool) {
	for _, i := range d.records.coveringRecords(k) {
		if c := d.records.at(i); c.isManualUnblock() && stampAtUnix32(c.until) > stamp {
			return i, true
		}
	}
	return 0, false
}

// isActiveBlock reports whether a block has not expired, is not ignored on this node, and is not cancelled by an
// unblock record that covers its prefix.
func (d *decider) isActiveBlock(id, at uint32) bool {
	rec := d.records.at(id)
	if rec.isExpired(at) || d.records.origins.isIgnored(rec) {
		return false
	}
	return d.cancelledBy(rec, d.records.coveringRecords(rec.key())) == 0
}

// isActiveAllow reports whether rec is an allow that has not expired, is not ignored on this node, and is not cancelled
// by a Disallow entry.
func (d *decider) isActiveAllow(rec *record, at uint32) bool {
	if rec.kind != Allow || rec.isExpired(at) || d.records.origins.isIgnored(rec) {
		return false
	}

	for _, other := range d.records.withPrefix(rec.key()) {
		if other.cancels(rec) {
			return false
		}
	}
	return true
}

// overlapsManual reports whether unblocking k would cancel a manual block that is not already cancelled for those
// addresses.
func (d *decider) overlapsManual(k prefixKey, at uint32) bool {
	return slices.ContainsFunc(d.overlappingBlocks(k, at), func(b overlappingBlock) bool {
		return b.recordID != 0 && !d.records.at(b.recordID).isAutomatic() && d.cancelledBy(d.records.at(b.recordID), d.records.coveringRecords(b.overlap)) == 0
	})
}

// findActiveBlock returns the ID of the block that has exactly the prefix k and the given role. It also
// reports whether that block is active.
func (d *decider) findActiveBlock(k prefixKey, as recordRole, at uint32) (uint32, bool) {
	i, ok := d.records.find(k, as)
	return i, ok && d.isActiveBlock(i, at)
}

// inEffect reports whether record i currently applies to its prefix, meaning that it is not expired, ignored, cancelled
// or overridden. o must be the decision for that prefix.
func (d *decider) inEffect(i uint32, o *outcome, at uint32) bool {
	switch n := d.records.at(i); {
	case n.isExpired(at) || d.records.origins.isIgnored(n):
		return false
	case n.kind == Block:
		return o.drop && (o.recordID == i || d.isActiveBlock(i, at))
	case n.kind == Allow:
		return o.rule == RuleManualAllow && o.recordID == i
	}
	return true
}

// isEffective is like inEffect, but computes the decision itself.
func (d *decider) isEffective(id, at uint32) bool {
	o := d.decide(d.records.at(id).key(), at)
	return d.inEffect(id, &o, at)
}
