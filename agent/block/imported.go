package block

import (
	"cmp"
	"net/netip"
)

// An imported block is a manual block that was copied from another host. It is not a decision of this host's operator,
// so it does not override a DNS-based allowlist entry, and a later import may end it.
//
// Its mark is the hit count, which is 0 in other manual blocks. All releases store and relay that field.

// MarkImported marks the manual block e as imported. It does not change other kinds of entries.
func (e *Entry) MarkImported() {
	if e.Kind == Block {
		e.Hits = 1
	}
}

// IsImported reports whether e is an imported block.
func (e *Entry) IsImported() bool { return new(newRecord(e)).isImported() }

func (rec *record) isImported() bool {
	return rec.kind == Block && rec.cause == Manual && rec.hits != 0
}

// ImportConflict returns an allowlist entry from the config that covers p, or a DNS-based one that a manual block of p
// would override. It returns nil if there is none. A scope of zero stands for all ports.
func (t *Table) ImportConflict(p netip.Prefix, scope Scope) *Never {
	rules := t.neverRules()
	conflicts := func(rule *Never) bool { return rule.Config || rule.keepsOpen(cmp.Or(scope, ScopeAll)) }
	if rule := rules.findInEitherForm(newPrefixKey(p), conflicts); rule != nil {
		return new(*rule)
	}

	for _, i := range rules.index.Subnets(p) {
		if rule := rules.rules[i]; rule.Sender && conflicts(&rule) {
			return &rule
		}
	}
	return nil
}

// keepsOpen reports whether n is a DNS-based allowlist entry for any of the ports in scope.
func (n *Never) keepsOpen(scope Scope) bool {
	return n.Sender && (n.Ports == allPorts || n.Ports&scope != 0)
}

// isExemptFromImport reports whether rec is an imported block from which a DNS-based allowlist entry exempts k. The
// node that imports a block does not know such entries of its peers.
func (d *decider) isExemptFromImport(k prefixKey, rec *record) bool {
	exempts := func(rule *Never) bool { return rule.keepsOpen(rec.scope) }
	return rec.isImported() && d.neverBlock.findInEitherForm(k, exempts) != nil
}
