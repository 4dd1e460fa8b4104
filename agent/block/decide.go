package block

import (
	"net/netip"
	"slices"
	"time"
)

// Rule names the rule that made a decision.
type Rule string

// The rules, in the order in which they are checked.
const (
	RuleNever       Rule = "never_block"
	RuleConfig      Rule = "config_allow"
	RuleManualBlock Rule = "manual_block"
	RuleManualAllow Rule = "manual_allow"
	RuleSender      Rule = "sender_allow" // an allow by name: spf:, domain:
	RuleBlock       Rule = "block"        // an automatic block
	RuleCleared     Rule = "cleared"      // a block stands, but a clear cancels it
	RuleNone        Rule = "none"         // nothing is known against the address
)

// A Decision tells what happens now to packets from an address to the protected ports.
type Decision struct {
	Drop  bool      `json:"drop"`
	Scope Scope     `json:"scope,omitzero"` // which ports are closed
	Until time.Time `json:"until,omitzero"` // when the drop ends by itself; zero: never
	Rule  Rule      `json:"rule"`
	By    *Entry    `json:"by,omitempty"`    // the entry that decides, if one does
	Never *Never    `json:"never,omitempty"` // the never-block rule that decides, if one does
	Clear *Entry    `json:"clear,omitempty"` // with RuleCleared: the clear that cancels By
	// Unenforced is set if the kernel does something else, because it refused a change. It is the error.
	Unenforced string `json:"unenforced,omitempty"`
}

// Decide returns what happens to packets from p. For a prefix, the decision is about those addresses in it for which there are
// no narrower entries.
func (t *Table) Decide(p netip.Prefix, now time.Time) Decision {
	t.mu.Lock()
	defer t.mu.Unlock()
	k, at := keyOf(p), unix32(now)
	d := t.decider.explain(t.decider.decide(k, at))
	d.Unenforced = t.enforcer.unenforced(k, at)
	return d
}

// Blocks reports whether p is blocked at the ports of scope. It costs less than Decide, which also explains.
func (t *Table) Blocks(p netip.Prefix, scope Scope, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	o := t.decider.decide(keyOf(p), unix32(now))
	return o.drop && o.scope >= scope
}

// OverlapsManual reports whether a manual block is in force for any address of p.
func (t *Table) OverlapsManual(p netip.Prefix, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.decider.overlapsManual(keyOf(p), unix32(now))
}

// About returns every entry whose prefix covers p, the widest first, in force or not.
func (t *Table) About(p netip.Prefix) []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	var list []Entry
	for _, i := range t.records.allCovering(keyOf(p)) {
		list = append(list, t.records.entry(i))
	}
	for _, f := range t.decider.feeds {
		if i := f.List.around(keyOf(p)); i >= 0 {
			list = append(list, f.entry(t.origins.self().name, f.List.at(i)))
		}
	}
	return list
}

// ClearedAt returns the newest stamp of a clear that covers p and counts here, or 0. Evidence with an older stamp no longer
// counts.
func (t *Table) ClearedAt(p netip.Prefix) (newest Stamp) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, i := range t.records.covering(keyOf(p)) {
		if n := t.records.at(i); n.kind == Clear {
			newest = max(newest, n.stamp)
		}
	}
	return newest
}

// decider decides what is in force. It reads the entries and the never-block rules, and changes nothing.
type decider struct {
	records *records
	never   *neverSet
	feeds   feeds // replaced, never changed
}

// outcome is a Decision in the form in which the table computes it. It has no copies of entries, because the table may decide a
// million times in a row.
type outcome struct {
	drop  bool
	scope Scope
	until uint32
	rule  Rule
	by    uint32 // node
	clear uint32 // node
	never *Never
	feed  *feed // the feed that decides, if by is 0
	part  pkey  // the prefix in that feed
}

// decide returns the decision about those addresses in k for which there are no narrower entries.
func (d *decider) decide(k pkey, at uint32) outcome {
	if n := d.never.around(k); n != nil {
		rule := RuleNever
		if n.Config {
			rule = RuleConfig
		}
		return outcome{rule: rule, never: n}
	}
	covering := d.records.covering(k)
	var manual, auto, cleared, clear, foreign uint32
	for _, i := range covering {
		n := d.records.at(i)
		if n.kind != Block && n.kind != Allow || n.ended(at) {
			continue
		}
		by := d.canceller(n, covering)
		switch {
		case by != 0 && n.kind == Allow:
		case by != 0:
			cleared, clear = i, by
		case !n.automatic():
			if manual == 0 || n.overrules(d.records.at(manual)) {
				manual = i
			}
		case d.records.origins.idOf(n) != 0 && d.never.home(n.key()):
			foreign = i
		case auto == 0 || n.closesMore(d.records.at(auto)):
			auto = i
		}
	}
	// The first of these that was found decides. The order is that of the package comment.
	if manual != 0 {
		if n := d.records.at(manual); n.kind == Block {
			return outcome{drop: true, scope: n.scope, until: n.until, rule: RuleManualBlock, by: manual}
		}
		return outcome{rule: RuleManualAllow, by: manual}
	}
	feed, part := d.feeds.around(k, at)
	if n := d.never.sender(k); n != nil {
		return outcome{rule: RuleSender, never: n, by: auto, feed: feed, part: part} // by is the block that would drop the packets without the allow
	}
	if auto != 0 {
		b := d.records.at(auto)
		return d.automatic(k, outcome{drop: true, scope: b.scope, until: b.until, rule: RuleBlock, by: auto})
	}
	if feed != nil {
		return d.fed(k, feed, part, covering)
	}
	switch {
	case cleared != 0:
		return outcome{rule: RuleCleared, by: cleared, clear: clear}
	case foreign != 0:
		own := &Never{Prefix: d.records.at(foreign).key().prefix(), Rule: ruleNeighbours, Sender: true}
		return outcome{rule: RuleSender, never: own, by: foreign}
	}
	return outcome{rule: RuleNone}
}

// automatic removes from o the ports that an allow by name keeps open. o is the decision of an automatic block or a feed.
func (d *decider) automatic(k pkey, o outcome) outcome {
	if n := d.never.ports(k); n != nil {
		o.never = n
		if o.scope &^= n.Ports; o.scope == ScopeNone {
			return outcome{rule: RuleSender, never: n, by: o.by, feed: o.feed, part: o.part}
		}
	}
	return o
}

// fed returns the decision about k if a feed has it.
func (d *decider) fed(k pkey, f *feed, part pkey, covering []uint32) outcome {
	if f.Known.around(k) >= 0 {
		return outcome{rule: RuleSender, never: &Never{Prefix: k.prefix(), Rule: "mail from it was accepted before", Sender: true}, feed: f, part: part}
	}
	for _, i := range covering {
		if c := d.records.at(i); c.kind == Clear && c.stamp >= f.stamp {
			return outcome{rule: RuleCleared, clear: i, feed: f, part: part}
		}
	}
	return d.automatic(k, outcome{drop: true, scope: Feed.Scope(), until: f.until, rule: RuleBlock, feed: f, part: part})
}

// canceller returns which node in covering cancels n, or 0. A clear cancels a block, and a disallow cancels an allow.
func (d *decider) canceller(n *node, covering []uint32) uint32 {
	for _, i := range covering {
		if c := d.records.at(i); c.kind != Block && c.cancels(n) {
			return i
		}
	}
	return 0
}

// cancels reports whether c cancels n for the addresses that both cover.
func (c *node) cancels(n *node) bool {
	switch {
	case c.kind == Clear && n.kind == Block:
		return c.stamp >= n.stamp || n.automatic() && stamp32(c.until) > n.stamp
	case c.kind == Disallow && n.kind == Allow:
		return c.stamp >= n.stamp && c.key() == n.key()
	}
	return false
}

// overrules reports which of two manual entries decides: n if true, otherwise m. m must be as wide as n, or wider. Equal stamps
// need an order too, because nodes with the same entries must decide alike.
func (n *node) overrules(m *node) bool {
	switch {
	case m.bits != n.bits:
		return true
	case m.stamp != n.stamp:
		return n.stamp > m.stamp
	case m.kind != n.kind:
		return n.kind == Allow
	}
	return !later(m.until, n.until)
}

// closesMore reports whether n decides, and not m, if both are automatic blocks. The one with the widest scope decides, and if
// both have the same, the one that ends last. When it has ended, the table decides again.
func (n *node) closesMore(m *node) bool {
	return n.scope > m.scope || n.scope == m.scope && later(n.until, m.until)
}

// later reports whether end a is after end b. 0 is no end.
func later(a, b uint32) bool { return a == 0 || b != 0 && a > b }

// explain converts an outcome to a Decision.
func (d *decider) explain(o outcome) Decision {
	out := Decision{Drop: o.drop, Scope: o.scope, Until: time32(o.until), Rule: o.rule}
	if o.by != 0 {
		e := d.records.entry(o.by)
		out.By = &e
	} else if o.feed != nil {
		e := o.feed.entry(d.records.origins.self().name, o.part)
		out.By = &e
	}
	if o.clear != 0 {
		e := d.records.entry(o.clear)
		out.Clear = &e
	}
	if o.never != nil {
		never := *o.never
		out.Never = &never
	}
	return out
}

// mentions reports whether there is an entry, a rule or a feed with exactly k.
func (d *decider) mentions(k pkey) bool {
	return d.records.head(k) != 0 || d.never.rules[k] != nil || d.feeds.mentions(k)
}

// knows reports whether there is an entry, a rule or a feed with k or a prefix around it. Entries that do not count here are
// included.
func (d *decider) knows(k pkey) bool {
	return d.never.keeps(k) != nil || len(d.records.allCovering(k)) > 0 || d.feeds.covers(k)
}

// held returns a clear around k whose hold includes stamp.
func (d *decider) held(k pkey, stamp Stamp) (uint32, bool) {
	for _, i := range d.records.covering(k) {
		if c := d.records.at(i); c.kind == Clear && stamp32(c.until) > stamp {
			return i, true
		}
	}
	return 0, false
}

// stands reports whether block i is in force: it has not ended, counts here, and no clear around its prefix cancels it.
func (d *decider) stands(i, at uint32) bool {
	b := d.records.at(i)
	return !b.ended(at) && !d.records.origins.hides(b) && d.canceller(b, d.records.covering(b.key())) == 0
}

// overlapsManual reports whether a clear of k would cancel a manual block that is not already cancelled there.
func (d *decider) overlapsManual(k pkey, at uint32) bool {
	return slices.ContainsFunc(d.touched(k, at), func(b touchedBlock) bool {
		return b.block != 0 && !d.records.at(b.block).automatic() && d.canceller(d.records.at(b.block), d.records.covering(b.region)) == 0
	})
}

// standing returns the block of exactly k with that role, if it stands.
func (d *decider) standing(k pkey, as role, at uint32) (uint32, bool) {
	i, ok := d.records.find(k, as)
	return i, ok && d.stands(i, at)
}

// inEffect reports whether node i is in effect for its own prefix. o is the decision about that prefix.
func (d *decider) inEffect(i uint32, o *outcome, at uint32) bool {
	switch n := d.records.at(i); {
	case n.ended(at) || d.records.origins.hides(n):
		return false
	case n.kind == Block:
		return o.drop && (o.by == i || d.stands(i, at))
	case n.kind == Allow:
		return o.rule == RuleManualAllow && o.by == i
	}
	return true
}
